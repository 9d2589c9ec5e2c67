//! `quorate __kubernetes`: the commands that the Helm chart's Jobs run to create its Secrets and its ensemble.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use quorate_sidecar::internal::{
    error_chain,
    kubernetes::{ApiError, request},
};
use quorate_tls::authority::{Authority, Request};
use serde_json::{Value, json};

use super::{
    init::{AUTHORITY, CERTIFICATE},
    issue, read_authority,
};
use crate::{
    commands::init,
    exit::{Exit, Failure},
    output,
};

/// Marks the objects that these commands may replace.
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

type Files = BTreeMap<String, String>;

#[derive(Debug, Subcommand)]
pub(crate) enum Kubernetes {
    /// Create the Secret NAME-authority, unless it exists
    CreateAuthority {
        #[command(flatten)]
        release: Release,
        #[arg(long)]
        allow_existing_volumes: bool,
    },
    /// Issue a Secret NAME-ROLE for each role, and copy the CA certificates to the clients' namespaces
    Issue {
        #[command(flatten)]
        release: Release,
        #[arg(long)]
        ca: PathBuf,
        #[arg(long)]
        role: Vec<String>,
        #[arg(long, value_delimiter = ',')]
        observer_hosts: Vec<String>,
        #[arg(long)]
        client_namespace: Vec<String>,
    },
    /// Run `quorate init`, with the ConfigMap NAME-initialized as its marker
    Init {
        #[command(flatten)]
        release: Release,
        #[command(flatten)]
        request: Box<init::Request>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Release {
    name: String,
    #[arg(long, env = "POD_NAMESPACE")]
    namespace: String,
}

impl Kubernetes {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::CreateAuthority { release, allow_existing_volumes } => {
                release.create_authority(allow_existing_volumes).await
            }
            Self::Init { release, request } => release.initialize(&request).await,
            Self::Issue { release, ca, role, observer_hosts, client_namespace } => {
                let trusted = Files::from([(CERTIFICATE.into(), certificates_in(&ca)?)]);
                for role in role {
                    let mut files = issue_files(&read_authority(&ca)?, &role, &observer_hosts)?;
                    files.extend(trusted.clone());
                    release.store(&secrets(&release.namespace), &role, "stringData", &files).await?;
                }
                // A namespace that was deleted must not keep a new CA from the others.
                let mut result = Ok(());
                for namespace in client_namespace {
                    let config_maps = format!("/api/v1/namespaces/{namespace}/configmaps");
                    result = result.and(release.store(&config_maps, "ca", "data", &trusted).await);
                }
                result
            }
        }
    }
}

impl Release {
    async fn initialize(&self, init: &init::Request) -> Result<(), Failure> {
        let config_maps = format!("/api/v1/namespaces/{}/configmaps", self.namespace);
        let name = format!("{}-initialized", self.name);
        if get(&format!("{config_maps}/{name}")).await?.is_some() {
            return init.report(init::Outcome::Marked(&name));
        }
        let outcome = init.send().await?;
        let marker = json!({ "metadata": { "name": name, "labels": { MANAGED_BY: "quorate" } } });
        request("POST", &config_maps, Some(&marker)).await.map_err(api_failure)?;
        init.report(outcome)
    }

    /// Never replaces the Secret: the API server rejects a second creation, even from a concurrent Job.
    async fn create_authority(&self, allow_existing_volumes: bool) -> Result<(), Failure> {
        let Self { name, namespace } = self;
        let secret = format!("{name}-authority");
        if get(&format!("{}/{secret}", secrets(namespace))).await?.is_some() {
            return Ok(());
        }
        let claims = format!(
            "/api/v1/namespaces/{namespace}/persistentvolumeclaims?labelSelector=app.kubernetes.io/name%3D{name}"
        );
        if !allow_existing_volumes && get(&claims).await?.is_some_and(|claims| !claims["items"][0].is_null()) {
            return Err(refused(format_args!("the members have volumes, but the Secret {secret} is missing"))
                .next("restore the Secret, or set tls.allowNewAuthority=true and give every client the new CA"));
        }
        let authority = Authority::new("Quorate").map_err(refused)?;
        let object = json!({ "metadata": { "name": secret }, "stringData": { AUTHORITY: authority.to_pem() } });
        request("POST", &secrets(namespace), Some(&object)).await.map_err(api_failure)?;
        Ok(output::line(format!("created the Secret {secret}"))?)
    }

    /// Creates the object NAME-SUFFIX with the files in `field`, or updates it if this command has created it.
    async fn store(&self, collection: &str, suffix: &str, field: &str, files: &Files) -> Result<(), Failure> {
        let name = format!("{}-{suffix}", self.name);
        let path = format!("{collection}/{name}");
        let new = json!({ "metadata": { "name": name, "labels": { MANAGED_BY: "quorate" } } });
        // An existing object carries its version, so the update fails if someone replaces it meanwhile.
        let (method, target, mut object) = match get(&path).await? {
            None => ("POST", collection, new),
            Some(old) if old["metadata"]["labels"][MANAGED_BY] == "quorate" => ("PUT", path.as_str(), old),
            Some(_) => return Ok(output::line(format!("kept {path}, which the chart did not create"))?),
        };
        object[field] = json!(files);
        request(method, target, Some(&object)).await.map_err(api_failure)?;
        Ok(output::line(format!("stored {path}"))?)
    }
}

fn secrets(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/secrets")
}

async fn get(path: &str) -> Result<Option<Value>, Failure> {
    match request("GET", path, None).await {
        Ok(body) => Ok(Some(serde_json::from_slice(&body).map_err(refused)?)),
        Err(error) if error.status.is_some_and(|status| status == 404) => Ok(None),
        Err(error) => Err(api_failure(error)),
    }
}

/// The certificates in a file, without its private key. There are two during a rotation of the CA.
fn certificates_in(path: &Path) -> Result<String, Failure> {
    let text = fs::read(path).map_err(|error| refused(format_args!("cannot read {}: {error}", path.display())))?;
    let certificates = quorate_tls::certificates_in(path, &text).map_err(refused)?;
    Ok(certificates.iter().map(|certificate| quorate_tls::pem_of(certificate.der())).collect())
}

fn issue_files(authority: &Authority, role: &str, observer_hosts: &[String]) -> Result<Files, Failure> {
    let mut request = issue::request(role, issue::DAYS);
    if role == "observer" {
        request = issue::for_observers(Request { hosts: observer_hosts.to_vec(), ..request });
    }
    let issued = authority.issue(&request).map_err(refused)?;
    Ok(Files::from([(format!("{role}.pem"), issued.certificate_pem()), (format!("{role}-key.pem"), issued.key_pem())]))
}

fn api_failure(error: ApiError) -> Failure {
    refused(error_chain(&error))
}

fn refused(message: impl fmt::Display) -> Failure {
    Failure::new(Exit::Refused, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_every_certificate_of_the_authority_file_but_not_its_key() {
        let current = Authority::new("Current").unwrap();
        let next = Authority::new("Next").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, current.to_pem() + &next.certificate_pem()).unwrap();

        assert_eq!(certificates_in(file.path()).unwrap(), current.certificate_pem() + &next.certificate_pem());
    }
}
