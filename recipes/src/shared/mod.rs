//! Values that several processes update without a lock: [`SharedValue`] and [`Counter`].
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> anyhow::Result<()> {
//! # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
//! # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
//! use quorate_recipes::{Counter, SharedValue};
//!
//! let regions = SharedValue::json::<Vec<String>>(&client, "/regions")?;
//! regions.update(|regions| regions.push("eu".into())).await?;
//! assert_eq!(regions.get().await?.unwrap(), ["eu"]);
//!
//! let invoices = Counter::new(&client, "/invoices")?;
//! assert_eq!(invoices.increment().await?, 1);
//! # drop((regions, invoices));
//! # ensemble.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! **Layout.** A value is the data of one persistent node, which the first write creates. A counter is 8 bytes in
//! big-endian order, as in Curator's `DistributedAtomicLong`. A missing or empty node has no value.
//!
//! **Guarantees.** An update reads the node, and writes it only if it is unchanged; otherwise it starts again.
//! An update that returns `Ok` was applied exactly once, even across lost connections. One that returns an error was not
//! applied, unless [`Error::is_unknown_outcome`](crate::Error::is_unknown_outcome) is true.
//!
//! During an outage, an update waits until the client's request timeout, and then fails.

mod batch;
mod counter;
mod value;

pub use counter::Counter;
pub use value::SharedValue;
