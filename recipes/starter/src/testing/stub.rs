//! A registered server that replaces another service in a test.

use std::io;

use axum::Router;
use quorate::Client;
use quorate_recipes::{Instance, Registration, Registry};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::TestError;

#[derive(Debug)]
pub(super) struct Stub {
    _registration: Registration,
    _server: AbortOnDropHandle<io::Result<()>>,
}

impl Stub {
    pub(super) async fn start(client: &Client, service: String, router: Router) -> Result<Self, TestError> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let instance = Instance::builder(service).http(listener.local_addr()?).meta("quorate.roles", "*");
        let _server = AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, router).into_future()));
        Ok(Self { _registration: Registry::spring(client).register(instance).await?, _server })
    }
}
