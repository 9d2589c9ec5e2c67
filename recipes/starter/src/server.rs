//! Serves a declared service on its port, under the control of an [`App`].

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use axum::{Router, serve::ListenerExt};
use quorate_recipes::{App, CancellationToken, Instance, app::Running, discovery::InstanceBuilder};
use tokio::net::{TcpListener, TcpStream};

use crate::{
    Result,
    error::context,
    service::{Parts, Task},
    settings::{LocalSettings, StartOffline, check},
};

const DISCOVERY: &str = "spring.cloud.zookeeper.discovery";

/// Where a listener binds.
pub(crate) struct ListenAddress {
    /// The prefix of its settings.
    prefix: &'static str,
    host: String,
    port: u16,
}

impl ListenAddress {
    pub(crate) fn server(local: &LocalSettings) -> Result<Self> {
        let host = local.get("server.address")?.unwrap_or_else(|| "0.0.0.0".to_owned());
        Ok(Self { prefix: "server", host, port: local.get("server.port")?.unwrap_or(8080) })
    }

    /// Returns `None` if the management port is disabled.
    pub(crate) fn management(local: &LocalSettings, server: &Self) -> Result<Option<Self>> {
        if local.get::<i32>("management.server.port")? == Some(-1) {
            return Ok(None);
        }
        let host: String = local.get("management.server.address")?.unwrap_or_else(|| server.host.clone());
        let port: u16 = local.get("management.server.port")?.unwrap_or(8081);
        if port != 0 && port == server.port && host == server.host {
            return Err(format!("server.port and management.server.port are both {port}; change one").into());
        }
        Ok(Some(Self { prefix: "management.server", host, port }))
    }

    pub(crate) async fn bind(self) -> Result<TcpListener> {
        let Self { prefix, host, port } = self;
        let failed = format!("cannot listen on {host}:{port} ({prefix}.address and {prefix}.port)");
        TcpListener::bind((host, port)).await.map_err(|error| context(failed, error))
    }
}

/// A service that is wired and has its port, but is not registered yet.
pub(crate) struct Server {
    pub(crate) listener: TcpListener,
    pub(crate) router: Router,
    pub(crate) parts: Parts,
}

impl Server {
    /// Runs the service until it has shut down after `stop`.
    pub(crate) async fn run(self, stop: CancellationToken, on_start: impl FnOnce(Running)) -> Result<()> {
        let instance = self.instance()?;
        let Self { listener, router, parts: Parts { boot, checks, tasks, .. } } = self;
        let mut app = App::new(boot.client(), instance)
            .handle_signals(false)
            .stop_on(&stop)
            .drain_for(boot.settings.drain)
            .stop_within(boot.settings.stop_within);
        for check in checks {
            app = app.check_with(check);
        }
        if boot.settings.local.start_offline != StartOffline::Never {
            // Loading the settings has already waited for the ensemble.
            app = app.ready_offline_after(Duration::ZERO);
        }
        let running = app.run(move |app| {
            for Task(spawn) in tasks {
                spawn(&app);
            }
            on_start(app.clone());
            serve(listener, router, app)
        });
        tokio::select! {
            biased;
            never = check::warn_of_mistakes(boot.config().clone(), boot.names()) => match never {},
            result = running => Ok(result?),
        }
    }

    fn instance(&self) -> Result<InstanceBuilder> {
        let local = &self.parts.boot.settings.local;
        let protocol = self.parts.protocol.unwrap_or("http");
        let mut instance = Instance::builder(&local.name).listener(&self.listener).protocol(protocol);
        if !local.has_variable("QUORATE_ADVERTISE") {
            if let Some(host) = local.get::<String>(&format!("{DISCOVERY}.instance-host"))? {
                instance = instance.address(host);
            }
            if let Some(port) = local.get(&format!("{DISCOVERY}.instance-port"))? {
                instance = instance.port(port);
            }
        }
        if let Some(id) = local.get::<String>(&format!("{DISCOVERY}.instance-id"))? {
            instance = instance.id(id);
        }
        let metadata: BTreeMap<String, String> = local.config.bind(&format!("{DISCOVERY}.metadata"))?;
        Ok(metadata.into_iter().fold(instance, |instance, (key, value)| instance.meta(key, value)))
    }
}

fn serve(listener: TcpListener, router: Router, app: Running) -> impl Future<Output = io::Result<()>> + Send {
    // Nagle's algorithm delays a response that takes several writes, as in gRPC. Only a closed socket fails.
    let listener = listener.tap_io(|stream: &mut TcpStream| drop(stream.set_nodelay(true)));
    let service = router.into_make_service_with_connect_info::<SocketAddr>();
    axum::serve(listener, service).with_graceful_shutdown(app.stopping()).into_future()
}
