//! A certificate authority and its certificates, created with `quorate tls`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use quorate::Tls;
use tempfile::TempDir;

use crate::cluster::run_to_the_end;

/// An authority and what it has issued.
#[derive(Debug)]
pub struct Pki(TempDir);

impl Pki {
    /// A new authority.
    pub async fn new() -> Result<Self> {
        Self::named("Quorate").await
    }

    /// The same with this name.
    pub async fn named(name: &str) -> Result<Self> {
        let pki = Self(tempfile::tempdir()?);
        pki.run(&["init", "--name", name]).await?;
        Ok(pki)
    }

    /// `quorate tls` with these arguments, in its directory.
    pub async fn run(&self, arguments: &[&str]) -> Result<()> {
        let dir = self.0.path().display().to_string();
        let mut all = vec!["tls"];
        all.extend(arguments);
        all.extend(["--dir", &dir]);
        let output = run_to_the_end(all.into_iter().map(str::to_owned).collect()).await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// A file of it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// What has a member speak TLS.
    pub fn member_arguments(&self) -> Vec<String> {
        vec!["--tls-authority".into(), self.path("authority.pem").display().to_string()]
    }

    /// Who trusts the members and shows nothing.
    pub fn nobody(&self) -> Tls {
        Tls::new().ca(self.path("ca.pem"))
    }

    /// A client with a certificate of this name.
    pub async fn issue(&self, name: &str) -> Result<Tls> {
        let authority = self.path("authority.pem").display().to_string();
        self.run(&["issue", name, "--authority", &authority]).await?;
        Ok(self.nobody().certificate(self.path(&format!("{name}.pem")), self.path(&format!("{name}-key.pem"))))
    }
}
