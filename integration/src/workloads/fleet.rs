//! Fills an ensemble with the sessions, service instances and locks of a large fleet.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::Client;
use quorate_recipes::{CancellationToken, HolderInfo, Instance, Mutex, Registry};

/// The ensemble must allow this timeout, for example with a tick of one minute.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const CONCURRENT_CLIENTS: usize = 64;
const INSTANCES_PER_SERVICE: usize = 100;
const WAITERS_PER_LOCK: usize = 4;

/// The size of a fleet. Each instance, holder and waiter has a session of its own, and the other sessions own nothing.
#[derive(Clone, Copy, Debug)]
pub struct Fleet {
    /// The number of sessions.
    pub sessions: usize,
    /// The number of instances. They belong to the services `service-0`, `service-1` and so on, a hundred to each.
    pub instances: usize,
    /// The number of locks, named `/locks/fleet/0` and so on.
    pub locks: usize,
    /// The number of waiters. The first locks have four each.
    pub waiters: usize,
}

impl Fleet {
    /// The scale that the commands and the console are designed for.
    pub const LARGE: Self = Self { sessions: 10_000, instances: 5_000, locks: 2_000, waiters: 2_000 };

    /// Creates the fleet with the real recipes. Its clients then disconnect without closing their sessions, so that it
    /// needs no sockets and lasts for [`SESSION_TIMEOUT`].
    pub async fn create(self, endpoints: &[String]) -> Result<()> {
        let holders = self.instances + self.locks;
        // The holders come first, so that every waiter has to wait.
        for numbers in [0..holders, holders..self.sessions] {
            let clients = stream::iter(numbers).map(|number| self.run_client(endpoints, number));
            clients.buffer_unordered(CONCURRENT_CLIENTS).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn run_client(self, endpoints: &[String], number: usize) -> Result<()> {
        let name = format!("app-{number}");
        let builder = Client::builder(endpoints.join(",")).client_name(&name).session_timeout(SESSION_TIMEOUT);
        let client = builder.connect().await?;
        let timeout = client.session().map(|session| session.negotiated_timeout());
        ensure!(timeout == Some(SESSION_TIMEOUT), "the ensemble granted a session timeout of only {timeout:?}");
        let mutex = |lock: usize| Mutex::new(&client, format!("/locks/fleet/{lock}"));
        let holder = HolderInfo::current().instance(&name).task("export");
        if number < self.instances {
            let address = std::net::SocketAddr::from(([10, 4, (number / 250) as u8, (number % 250) as u8 + 1], 8080));
            let instance = Instance::builder(format!("service-{}", number / INSTANCES_PER_SERVICE)).id(&name);
            let _registration = Registry::spring(&client).register(instance.http(address)).await?;
            client.clone().abandon();
        } else if number < self.instances + self.locks {
            let _guard = mutex(number - self.instances)?.lock().data(holder).await?;
            client.clone().abandon();
        } else if number < self.instances + self.locks + self.waiters {
            let mutex = mutex((number - self.instances - self.locks) / WAITERS_PER_LOCK)?;
            let queued = CancellationToken::new();
            let notify = queued.clone();
            let mut waiting = mutex.lock().data(holder).on_event(move |_| notify.cancel()).into_future();
            if let Some(result) = queued.run_until_cancelled(&mut waiting).await {
                bail!("{name} did not have to wait: {result:?}");
            }
            client.clone().abandon();
        } else {
            client.clone().abandon();
        }
        Ok(())
    }
}
