//! Stands in for the member in a service that is built without the server.

use axum::Router;

use crate::{
    Result,
    settings::{LocalSettings, client::Endpoints},
};

pub(crate) enum Member {}

#[derive(Clone)]
pub(crate) enum Health {}

impl Member {
    pub(crate) fn start(local: &LocalSettings) -> Result<(Option<Self>, Endpoints)> {
        if local.is_dev()? || local.get::<Vec<String>>("quorate.member.ensemble")?.is_some() {
            return Err("quorate.member needs the server; enable the `embedded` feature of quorate-starter".into());
        }
        Ok((None, Endpoints::default()))
    }

    pub(crate) fn health(&self) -> Health {
        match *self {}
    }

    pub(crate) async fn settled(&self) -> Result<()> {
        match *self {}
    }

    pub(crate) fn is_in_production(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn retry_due(&self, _: &LocalSettings, _: quorate::ClientBuilder) {}

    pub(crate) async fn stop(self) {}
}

pub(crate) async fn initialize_if_requested(_: &LocalSettings) -> Result<bool> {
    Ok(false)
}

pub(crate) fn restart_process(_: &std::path::Path) -> std::io::Error {
    std::io::ErrorKind::Unsupported.into()
}

impl Health {
    pub(crate) fn routes(&self) -> Router {
        match *self {}
    }

    pub(crate) fn is_live(&self) -> bool {
        match *self {}
    }
}
