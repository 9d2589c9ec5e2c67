//! Runs the commands of the operations guides in order, on one ensemble with TLS, replacing only addresses and paths.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use quorate_integration::process;
use tokio::time::timeout;

use super::*;

const PAGES: [&str; 2] = ["docs/operations/membership.md", "docs/operations/backup-and-recovery.md"];

/// Starts the ensemble that the pages assume. The deployment guide needs systemd, so `.ci/deploy` follows it.
const DEPLOYMENT: &str = r"
## Start three members
```
quorate tls init
quorate serve --id 1 --data-dir /var/lib/quorate \
  --ensemble 1=10.0.0.1:7201,2=10.0.0.2:7201,3=10.0.0.3:7201 \
  --peer-addr 10.0.0.1:7201 --client-addr 10.0.0.1:7101 --admin-addr 10.0.0.1:7301 \
  --tls-authority authority.pem --tls-names quorate.example.com
```
## Connect as an operator
```
quorate tls issue operator --authority authority.pem
export QUORATE_TLS_CA=ca.pem QUORATE_TLS_CERT=operator.pem QUORATE_TLS_KEY=operator-key.pem
export QUORATE_ENDPOINT=https://quorate.example.com:7101
quorate init
quorate check
quorate member list
quorate session list
```
";

/// Admits the test's own plaintext clients, without any administrative permission.
const ADMIT_LOCAL: &str =
    r#"printf 'mode = "off"\nlocal = { who = ["local"], write = ["/"] }' | quorate access apply -"#;

/// Returns each heading that has code blocks, with the commands in them.
fn recipes() -> Result<Vec<(String, Vec<String>)>> {
    let root = Path::new(quorate_integration::DIRECTORY).join("..");
    let pages = PAGES.iter().map(|page| fs::read_to_string(root.join(page))).collect::<Result<String, _>>()?;
    let mut recipes = Vec::<(String, Vec<String>)>::new();
    let mut in_block = false;
    for line in format!("{DEPLOYMENT}{pages}").replace("\\\n", "").replace("&&\n", "&&").lines() {
        if line.starts_with("```") {
            in_block = !in_block;
        } else if in_block {
            recipes.last_mut().context("the page begins with a heading")?.1.push(line.to_owned());
        } else if line.starts_with('#') {
            recipes.push((line.trim_start_matches(['#', ' ']).to_owned(), Vec::new()));
        }
    }
    recipes.retain(|(_, lines)| !lines.is_empty());
    Ok(recipes)
}

/// Simulates the operator who types the commands.
#[derive(Default)]
struct Operator {
    /// The local address that replaces each peer host in the guides.
    peers: BTreeMap<String, String>,
    /// The `export` and `umask` lines so far, which precede every later command.
    exports: String,
    /// The command with which each member was last started.
    started: BTreeMap<u8, String>,
}

impl Operator {
    fn command(&mut self, cluster: &Cluster, machine: u8, line: &str) -> Result<Command> {
        let mut script = format!("{}exec {line}", self.exports);
        for id in cluster.ids() {
            for host in [format!("10.0.0.{id}"), format!("10.0.1.{id}"), format!("10.0.2.{id}")] {
                let peer = self.peers.entry(host.clone()).or_insert_with(|| free_address().to_string());
                script = script.replace(&format!("{host}:7201"), peer);
                script = script.replace(&format!("{host}:7101"), &cluster.client_address(id).to_string());
                script = script.replace(&format!("{host}:7301"), &cluster.admin_address(id).to_string());
            }
        }
        let data = cluster.data(machine);
        let binary = process::binary()?;
        let mut endpoints = crate::tls::by_tls(cluster);
        if line.starts_with("quorate check") {
            // It follows the start of three members, and an endpoint without a server would be a fault.
            endpoints.truncate(3);
        }
        let endpoints = endpoints.join(",");
        script = script.replace("/var/lib/quorate", &data.display().to_string()).replace("/backup/", "./");
        script = script.replace("https://quorate.example.com:7101", &endpoints);
        script = script.replace("--tls-names quorate.example.com", "--tls-names localhost");
        ensure!(!script.contains("10.0.") && !script.contains("example"), "an address is not replaced: {script}");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).current_dir(data.parent().context("no parent directory")?).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", binary.parent().context("no parent")?.display()));
        command.env("QUORATE_ADMIN_ADDR", cluster.admin_address(machine).to_string());
        command.env("QUORATE_SUPER_DIGEST", DIGEST);
        Ok(command)
    }

    async fn types(&mut self, cluster: &mut Cluster, line: &str) -> Result<()> {
        let id = line.split_whitespace().skip_while(|word| *word != "--id").nth(1).map_or(Ok(1), str::parse)?;
        if line.starts_with("export ") || line.starts_with("umask ") {
            self.exports += &format!("{line}\n");
            return Ok(());
        }
        let command = self.command(cluster, id, line)?;
        if line.starts_with("quorate serve") {
            self.started.insert(id, line.to_owned());
            cluster.start_with(id, command)?;
            return cluster.started(id).await;
        }
        let output = timeout(SOON, tokio::process::Command::from(command).kill_on_drop(true).output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Starts further members with the first member's command, substituting their ids and addresses.
    async fn start_others(&mut self, cluster: &mut Cluster, first: &str, ids: &[u8]) -> Result<()> {
        for id in ids {
            let mut line = first.replace("--id 1", &format!("--id {id}"));
            for net in 0..3 {
                line = line.replace(&format!("-addr 10.0.{net}.1"), &format!("-addr 10.0.{net}.{id}"));
            }
            self.types(cluster, &line).await?;
        }
        Ok(())
    }
}

/// Kills all members, and wipes every disk except the survivor's.
async fn disaster(cluster: &mut Cluster, survivor: Option<u8>) -> Result<()> {
    cluster.kill_all().await?;
    for id in cluster.ids() {
        if Some(id) != survivor && cluster.data(id).exists() {
            cluster.wipe(id).await?;
        }
    }
    Ok(())
}

#[test]
fn every_procedure_in_the_operations_guides_works() {
    on_processes(with_voters(1), async |cluster| {
        cluster.add_machines(&[2, 3, 4, 5, 6]).await?;
        disaster(cluster, None).await?;
        let mut operator = Operator::default();
        let mut founding = String::new();
        for (heading, lines) in recipes()? {
            let began = std::time::Instant::now();
            // Set up the situation that the section assumes.
            match &*heading {
                "Replace a member" => cluster.kill(3).await?,
                "Move a member" => cluster.stop(2).await?,
                "Move all members" => cluster.kill_all().await?,
                "Restore" => disaster(cluster, None).await?,
                "Recover from quorum loss" => disaster(cluster, Some(1)).await?,
                _ => {}
            }
            for line in &lines {
                operator.types(cluster, line).await.with_context(|| format!("{heading}: {line}"))?;
                if heading == "Move all members" && line.starts_with("quorate serve") {
                    operator.start_others(cluster, line, &[2, 6]).await?;
                    cluster.all_ready().await?;
                }
            }
            let voters: &[u8] = match &*heading {
                "Start three members" => {
                    founding.clone_from(&operator.started[&1]);
                    operator.start_others(cluster, &founding, &[2, 3]).await?;
                    // The checks below need the ensemble that the operator creates in the next section.
                    continue;
                }
                "Connect as an operator" => {
                    operator.types(cluster, ADMIT_LOCAL).await?;
                    settled(cluster, &[1, 2, 3]).await?;
                    write(cluster, 1, "/precious").await?;
                    &[1, 2, 3]
                }
                "Add members" => &[1, 2, 3, 4, 5],
                "Remove members" => {
                    leaves(cluster, 4).await?;
                    leaves(cluster, 5).await?;
                    &[1, 2, 3]
                }
                "Replace a member" | "Move a member" | "Move all members" | "Back up" | "Back up through a pipe" => {
                    &[1, 2, 6]
                }
                "Restore" | "Recover from quorum loss" => {
                    operator.start_others(cluster, &founding, &[1, 2, 3]).await?;
                    cluster.all_ready().await?;
                    &[1, 2, 3]
                }
                _ => anyhow::bail!("no expected result is defined for {heading:?}"),
            };
            settled(cluster, voters).await.context(heading.clone())?;
            all_have(cluster, "/precious").await?;
            eprintln!("{heading}: {:?}", began.elapsed());
        }
        ensure!(!founding.is_empty(), "no recipe was found");
        Ok(())
    });
}
