//! Services and their instances.

use quorate::Client;
use quorate_recipes::{Discovery, Instance, Result, discovery::ServiceSummary};
use serde::Serialize;

use super::problem::{Area, Problem, count, shell_word};
use crate::api::services::InstanceJson;

/// Lists all services, by name.
///
/// # Errors
/// Fails if the root of the services cannot be read.
pub async fn list(client: &Client) -> Result<Vec<ServiceSummary>> {
    Ok(Discovery::spring(client).watch_services().await?.services().1)
}

/// Returns an instance in the JSON form of the HTTP API.
#[must_use]
pub fn instance_json(instance: &Instance) -> impl Serialize {
    InstanceJson::new(instance)
}

pub(super) fn problems(services: &[ServiceSummary]) -> Vec<Problem> {
    // The name `shop/orders` also creates the node `shop`, which is not a service.
    let is_parent = |name: &str| {
        let prefix = format!("{name}/");
        let following = services.get(services.partition_point(|other| other.name < prefix));
        following.is_some_and(|other| other.name.starts_with(&prefix))
    };
    let problem = |ServiceSummary { name, instances, .. }: &ServiceSummary| {
        let (what, next) = match instances {
            0 if is_parent(name) => return None,
            0 => (
                format!("service {name} has no healthy instance: none is registered"),
                "start an instance; if the service is retired, delete its node".into(),
            ),
            _ => (
                format!(
                    "service {name} has no healthy instance: {} registered, none up",
                    count(*instances, "instance")
                ),
                format!("run `quorate service show {}` to see the status of each instance", shell_word(name)),
            ),
        };
        Some(Problem::warning(Area::Services, name, what, next))
    };
    services.iter().filter(|service| service.up == 0).filter_map(problem).collect()
}
