//! `OnOverrun::Exit`, in child processes.

use std::{env, process::Command};

use quorate_recipes::task::{OnOverrun, TaskKind};
use quorate_testkit::wait::soon;

use super::replica::{Replica, SHORT_SESSION, Settings, ensemble};

const KINDS: [TaskKind; 4] = [TaskKind::Leader, TaskKind::Partition, TaskKind::Job, TaskKind::Lock];
const CODE: i32 = 42;

#[quorate_testkit::test(real_time = "starts a child process")]
async fn process_with_a_blocked_runtime_exits() {
    if let (Ok(endpoint), Ok(kind)) = (env::var("BLOCKED_ENDPOINT"), env::var("BLOCKED_KIND")) {
        return run_child(endpoint, kind).await;
    }
    let ensemble = ensemble().await;

    let children = KINDS.map(|kind| {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", "--nocapture", "tasks::exit::process_with_a_blocked_runtime_exits"]);
        child.env("BLOCKED_ENDPOINT", ensemble.endpoint(1)).env("BLOCKED_KIND", kind.name());
        (kind, tokio::task::spawn_blocking(move || child.output().unwrap()))
    });

    for (kind, child) in children {
        let output = child.await.unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(CODE), "{kind:?}: {log}");
        assert!(log.contains("exiting=true"), "{kind:?}: {log}");
    }
}

async fn run_child(endpoint: String, name: String) {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let kind = KINDS.into_iter().find(|kind| kind.name() == name).unwrap();
    let mut settings = Settings::new(endpoint, kind, name);
    settings.session_timeout = SHORT_SESSION;
    settings.on_overrun = OnOverrun::Exit(CODE);
    // No time limit may abort the code first.
    settings.limit *= 2;
    let mut replica = Replica::start(settings).await;
    let _blocked = replica.next_run().await.block();
    soon("the exit", std::future::pending::<()>()).await;
}
