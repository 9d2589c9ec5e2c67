//! Loads the certificates of the service's port, its calls and its exporters, and reloads them when their files change.

use std::{
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use quorate_tls::{Certificates, Change, Options, Sources};

use crate::{Result, error::context};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the files of the settings with this name. They are reloaded until the result is dropped.
pub(crate) fn load(name: &'static str, sources: Sources, options: Options) -> Result<Arc<Certificates>> {
    let has_files = sources != Sources::default();
    let loaded =
        Certificates::load_with(sources, options).map_err(|error| context(format!("invalid {name}"), error))?;
    let certificates = Arc::new(loaded);
    if has_files {
        let certificates = Arc::downgrade(&certificates);
        // A thread, because reading blocks, and an exporter can outlive the runtime.
        thread::Builder::new().name("quorate-tls".into()).spawn(move || reload(name, &certificates))?;
    }
    Ok(certificates)
}

#[expect(clippy::disallowed_methods, reason = "it has its own thread, and the simulation uses no TLS files")]
fn reload(name: &str, certificates: &Weak<Certificates>) {
    loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(certificates) = certificates.upgrade() else { return };
        match certificates.refresh() {
            Change::Replaced => tracing::info!("reloaded the certificates of {name}"),
            Change::Refused(error) => {
                tracing::error!(%error, "failed to reload the certificates of {name}; keeping the previous ones");
            }
            Change::Nothing => {}
        }
    }
}
