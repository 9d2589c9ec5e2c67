//! What an operator sees and can do while the tree fills up.

use serde_json::Value;

use crate::{
    init::initialize,
    process::{eventually_blocking, free_port, http_get, quorate, run, start},
    serve::serve_alone,
    timeouts,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: long"]
async fn check_warns_of_a_small_observer_and_a_full_tree_until_data_is_deleted() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [address, admin, feed, at_observer] = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
    let listeners: [&str; 6] = ["--client-addr", &address, "--admin-addr", &admin, "--feed-addr", &feed];
    let mut member = start(serve_alone(dirs[0].path()).arg("--memory-limit=64MiB").args(listeners));
    initialize(&mut member);
    let flags = ["serve", "--memory-limit=32MiB", "--client-addr", &at_observer, "--admin-addr=127.0.0.1:0"];
    let mut observer = start(quorate(flags).args(["--join", &feed, "--data-dir"]).arg(dirs[1].path()));
    observer.err("ready");
    let endpoint = format!("http://{address}");
    let command = |line: &str| run(quorate(line.split(' ')).args(["--endpoint", &endpoint]));
    let client = timeouts::client(&endpoint).connect().await.unwrap();
    client.create("/cache").await.unwrap();
    let write = async |at: usize| client.set(&format!("/cache/{at}"), vec![0_u8; 256 << 10]).or_create().await;

    for at in 0..20 {
        write(at).await.unwrap();
    }
    let checked = eventually_blocking("the observer is reported", || {
        Some(command("check").out).filter(|out| out.contains("too small for the tree"))
    });
    assert!(!checked.contains("the tree uses"), "{checked}");

    for at in 20..50 {
        _ = write(at).await;
    }
    let checked = command("check");
    assert!(checked.code == Some(5) && checked.out.contains("FAULT: the tree is full"), "{checked:?}");
    let checked = checked.out;
    assert!(checked.contains("member 1: the tree uses") && checked.contains("64 MiB, on member 1"), "{checked}");
    assert!(command("du").err.contains("of its budget of 12.0MiB"));
    let through_observer = run(&mut quorate(["du", "--endpoint", &format!("http://{at_observer}")])).err;
    assert!(through_observer.contains("of its budget of 12.0MiB"), "{through_observer}");
    let status: Value = serde_json::from_str(&command("status -o json").out).unwrap();
    assert!(
        status[0]["memory_limit_bytes"] == 64 << 20 && status[0]["tree_bytes"].as_u64() > Some(9 << 20),
        "{status}"
    );
    assert!(http_get(&admin, "/metrics").unwrap().1.contains("quorate_tree_budget_bytes 12582912"));

    for line in ["create -p /zookeeper/quota/cache/zookeeper_limits countHardLimit=10", "rm -r /cache"] {
        assert_eq!(command(line).code, Some(0), "{line}");
    }
    assert!(!command("check").out.contains("quorate du"));
}
