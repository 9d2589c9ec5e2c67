//! Trace context propagation.
//!
//! The client does not depend on a tracing backend. The application passes the W3C `traceparent` of a sampled trace,
//! and the members continue that trace.

use std::future::Future;

use quorate_proto::v1::{self, request::Op};
use tracing::{Span, field::Empty};

use crate::{
    error::{Error, Result},
    op,
};

tokio::task_local! {
    static TRACEPARENT: String;
}

/// Runs `calls` so that every request it sends carries this W3C `traceparent` header to the server.
///
/// Use this only for sampled traces.
///
/// # Errors
///
/// Returns [`Error::BadArguments`], without running `calls`, if the header is malformed.
///
/// # Cancel safety
///
/// This function is cancel safe if `calls` is.
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
/// quorate::with_traceparent(header, async { client.create("/a").await }).await??;
/// # ensemble.shutdown().await;
/// # Ok(()) }
/// ```
pub async fn with_traceparent<F: Future>(traceparent: impl Into<String>, calls: F) -> Result<F::Output> {
    let traceparent = traceparent.into();
    if !is_traceparent(&traceparent) {
        return Err(Error::BadArguments {
            message: format!(
                "cannot propagate the trace context {traceparent:?}: expected a W3C traceparent, \
                 00-TRACE_ID-SPAN_ID-FLAGS in lowercase hex"
            ),
        });
    }
    Ok(TRACEPARENT.scope(traceparent, calls).await)
}

fn is_traceparent(header: &str) -> bool {
    let parts: Vec<&str> = header.split('-').collect();
    let [version, trace, span, flags] = parts[..] else { return false };
    let hex = |part: &str, len| {
        part.len() == len && part.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    };
    hex(version, 2) && version != "ff" && hex(trace, 32) && hex(span, 16) && hex(flags, 2)
}

/// The header of the enclosing [`with_traceparent`], if any.
pub fn current() -> Option<String> {
    TRACEPARENT.try_with(Clone::clone).ok()
}

pub(crate) fn request_span(op: &Op) -> Span {
    tracing::debug_span!("quorate.request", op = op::name(op), path = op::path(op), code = Empty, zxid = Empty)
}

pub(crate) fn record(span: &Span, result: &Result<v1::Reply>) {
    if span.is_none() {
        return;
    }
    match result {
        Ok(reply) => span.record("code", 0).record("zxid", reply.zxid),
        Err(error) => span.record("code", error.code()),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[quorate_testkit::test]
    async fn traceparent_is_scoped_to_the_wrapped_future() {
        let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

        let inside = with_traceparent(header, async { current() }).await.unwrap();

        assert_eq!(inside.as_deref(), Some(header));
        assert_eq!(current(), None);
    }

    #[quorate_testkit::test]
    async fn a_malformed_traceparent_is_refused() {
        for header in ["", "00-abc-def-01", "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"] {
            assert!(with_traceparent(header, async {}).await.is_err(), "{header:?}");
        }
    }
}
