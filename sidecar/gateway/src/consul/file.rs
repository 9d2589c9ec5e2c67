//! Reads the services in the JSON configuration files of a Consul agent, and combines the files as the agent does.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{check, definition, fields::Fields};
use crate::{
    ApiError,
    checks::{CheckDefinition, Trust},
    registrar::{Definition, Surroundings},
};

/// The services and separate checks of one file, each with the id of its service. An error affects only that service.
#[derive(Default)]
pub(crate) struct AgentFile {
    services: Vec<(String, Result<Definition, String>)>,
    checks: Vec<(Option<String>, Result<CheckDefinition, String>)>,
}

/// A service with the checks from all files.
pub(crate) struct MergedService<'a> {
    /// The last file that defines the service, or the one with the error.
    pub(crate) file: &'a str,
    pub(crate) definition: Result<Definition, &'a str>,
}

impl AgentFile {
    /// Ignores the settings of the agent itself.
    pub(crate) async fn parse(text: &str, surroundings: &Surroundings) -> Result<Self, ApiError> {
        let invalid = |error| ApiError::bad_request(format!("invalid JSON: {error}"));
        let mut fields = Fields::root("file", serde_json::from_str(text).map_err(invalid)?)?;
        let mut file = Self::default();
        for (name, service) in fields.objects("service", "services")? {
            let mut names = Fields::new(&name, service.clone())?;
            let id = names.take("ID")?.unwrap_or(names.require("Name")?);
            let parsed = definition::parse(Fields::new(name, service)?, Trust::File, surroundings).await;
            file.services.push((id, parsed.map(|(_, service)| service).map_err(|error| error.to_string())));
        }
        for (name, check) in fields.objects("check", "checks")? {
            let id = Fields::new(&name, check.clone())?.take("ServiceID")?;
            let parsed = check::parse_separate(Fields::new(name, check)?);
            file.checks.push((id, parsed.map(|(_, check)| check).map_err(|error| error.to_string())));
        }
        let misplaced = r#"expected it in a service, as in {"service": {"name": "web"}}"#;
        fields.take::<Value>("name")?.map_or(Ok(file), |_| Err(ApiError::invalid("name", misplaced)))
    }

    /// Combines named files in their order, and returns the services by id. A later definition of a service replaces an
    /// earlier one, but keeps its other checks. `ignore` receives the file and the error of each check without a service.
    pub(crate) fn merge<'a>(
        files: &[(&'a str, &'a Self)],
        mut ignore: impl FnMut(&str, &str),
    ) -> BTreeMap<&'a str, MergedService<'a>> {
        let mut merged = BTreeMap::<&str, MergedService<'_>>::new();
        for &(file, contents) in files {
            for (id, definition) in &contents.services {
                let mut definition = definition.as_ref().cloned().map_err(String::as_str);
                match (&mut definition, merged.get(&**id).map(|earlier| &earlier.definition)) {
                    (Ok(later), Some(Ok(earlier))) => {
                        for check in std::mem::replace(&mut later.checks, earlier.checks.clone()) {
                            later.set_check(check);
                        }
                    }
                    // The error may be in the only check of the service.
                    (Ok(later), Some(Err(_))) if later.checks.is_empty() => continue,
                    _ => {}
                }
                merged.insert(id, MergedService { file, definition });
            }
        }
        for &(file, contents) in files {
            for (id, check) in &contents.checks {
                match (id.as_deref().and_then(|id| merged.get_mut(id)), check) {
                    (Some(MergedService { definition: Ok(service), .. }), Ok(check)) => {
                        service.set_check(check.clone());
                    }
                    (Some(_), Ok(_)) => {}
                    (Some(service), Err(error)) => *service = MergedService { file, definition: Err(error) },
                    (None, Ok(_)) => {
                        ignore(file, &format!("no JSON file defines the service {:?}", id.as_deref().unwrap_or("")));
                    }
                    (None, Err(error)) => ignore(file, error),
                }
            }
        }
        // A file stays registered until it is deleted.
        let services = merged.values_mut().flat_map(|service| &mut service.definition);
        services.flat_map(|service| &mut service.checks).for_each(|check| check.remove_after_ms = None);
        merged
    }
}
