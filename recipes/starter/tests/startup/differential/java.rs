//! Runs Spring Boot applications one after another in a single JVM.

use std::{
    fs,
    path::Path,
    process::{self, Stdio},
};

use quorate_testkit::{peers, wait::soon};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

use super::scenario::Scenario;

pub(super) struct Spring {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    /// A JVM cannot change its working directory, so each scenario replaces the content.
    working: TempDir,
    _jars: TempDir,
}

impl Spring {
    /// Uses the libraries of `examples/spring`, which include the web server and the registration.
    pub(super) fn launch(connect_string: &str) -> Self {
        let jars = TempDir::new().unwrap();
        let packaged = peers::find(peers::ORDERS).join("orders.jar").canonicalize().unwrap();
        run(process::Command::new("jar").arg("xf").arg(packaged).arg("BOOT-INF/lib").current_dir(&jars));
        let peer = jars.path().join("BOOT-INF");
        let classes = jars.path().join("classes");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../integration/interop/spring/Sources.java");
        let mut javac = process::Command::new("javac");
        javac.args(["-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp"]).arg(peer.join("lib/*"));
        run(javac.arg("-d").arg(&classes).arg(source));
        let working = TempDir::new().unwrap();
        let mut child = Command::from(peers::java(&peer, Some(&classes)))
            .arg(format!("-Dspring.cloud.zookeeper.connect-string={connect_string}"))
            .arg(format!("-Djava.io.tmpdir={}", jars.path().display()))
            .arg("Sources")
            .current_dir(&working)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, output, working, _jars: jars }
    }

    /// Returns what the application has resolved, or an object with its `error`.
    pub(super) async fn start(&mut self, scenario: &Scenario) -> Value {
        for entry in fs::read_dir(&self.working).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
        for (name, text) in &scenario.files {
            let path = self.working.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        self.request(&serde_json::to_string(&scenario.variables).unwrap(), "outcome ").await
    }

    pub(super) async fn stop(&mut self) {
        self.request("", "stopped ").await;
    }

    async fn request(&mut self, line: &str, prefix: &str) -> Value {
        self.child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
        loop {
            let line = soon(prefix, self.output.next_line()).await.unwrap().expect("the JVM is running");
            if let Some(response) = line.strip_prefix(prefix) {
                return serde_json::from_str(response).unwrap();
            }
        }
    }
}

fn run(command: &mut process::Command) {
    let output = command.output().expect("a JDK is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
