//! Creates the ensemble of embedded members, for a deployment that does not have the `quorate` binary.

use std::{env, time::Duration};

use quorate::{Admin, Tls, internal::tls_with};
use quorate_sidecar::Sidecar;

use super::plan::{self, INIT_ARGUMENT, Plan};
use crate::{Result, settings::LocalSettings};

/// How long the listed replicas may take to start.
const WAIT: Duration = Duration::from_secs(60);

/// Does what `quorate init` does, if the program's arguments ask for that. Returns whether they do.
pub(crate) async fn initialize_if_requested(local: &LocalSettings) -> Result<bool> {
    if !env::args_os().skip(1).eq([INIT_ARGUMENT]) {
        return Ok(false);
    }
    let Plan { settings, endpoints, .. } = plan::read(local, || None)?;
    let settings = settings.filter(|settings| !settings.ensemble.is_development).ok_or(
        "cannot create the ensemble: quorate.member.ensemble does not list this replica; run the command on one that it lists",
    )?;
    // The service's own certificate is not that of an operator.
    let tls = Sidecar::certificates(&settings)?.map_or_else(Tls::new, tls_with);
    if !Admin::new(endpoints.members)?.tls(tls).initialize(WAIT).await? {
        return Err("cannot create the ensemble: a member already has data".into());
    }
    println!("created the ensemble");
    Ok(true)
}
