//! `quorate serve --zoo-cfg` starts a member from the configuration file of a ZooKeeper server.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    init::initialize,
    process::{PATIENCE, eventually_blocking, free_port, quorate, run, start},
};

/// Creates a directory with a `zoo.cfg` that uses it as `dataDir`.
fn home(text: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("zoo.cfg"), format!("dataDir={}\n{text}", dir.path().display())).unwrap();
    dir
}

fn serve(home: &Path) -> Command {
    let mut command = quorate(["serve", "--zoo-cfg"]);
    command.arg(home.join("zoo.cfg"));
    command
}

/// The response to a four-letter word, or nothing while the ZooKeeper port is closed.
fn word(port: u16, word: &str) -> String {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return String::new() };
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut answer = String::new();
    if stream.write_all(word.as_bytes()).is_ok() {
        let _ = stream.read_to_string(&mut answer);
    }
    answer
}

#[test]
fn standalone_zoo_cfg_opens_only_the_zookeeper_listener_for_clients() {
    let port = free_port();
    let home = home(&format!("clientPort={port}\ntickTime=2000\ninitLimit=10\nmaxSessionTimeout=90000\n"));
    let peer = format!("127.0.0.1:{}", free_port());
    // Only the first start needs the gRPC port.
    initialize(&mut start(serve(home.path()).args(["--peer-addr", &peer, "--client-addr", "127.0.0.1:0"])));

    let mut member = start(serve(home.path()).args(["--peer-addr", &peer]));

    let first = member.err("zoo.cfg: ");
    assert_eq!(first, format!("member 1 of 1={peer}, data in {}", home.path().join("quorate").display()));
    member.err("zoo.cfg: ignored initLimit: ");
    member.err("zookeeper door: ");
    member.err("ready");
    assert_eq!(word(port, "ruok"), "imok");
    assert!(word(port, "srvr").contains("Mode: standalone"));
    let configuration = word(port, "conf");
    assert!(configuration.contains("minSessionTimeout=4000\nmaxSessionTimeout=90000\n"), "{configuration}");
    member.signal(Signal::TERM);
    let said = member.end();
    assert_eq!((said.code, said.out.as_str()), (Some(0), ""), "{said:?}");
    assert!(!said.err.contains("client door") && !said.err.contains("admin door"), "{}", said.err);
    assert!(home.path().join("quorate/identity").exists());
}

#[test]
fn three_zoo_cfg_files_form_an_ensemble_after_init_through_one_grpc_port() {
    let mut lines = String::new();
    for id in 1..=3 {
        lines += &format!("server.{id}=127.0.0.1:{}:{}\n", free_port(), free_port());
    }
    let ports = [free_port(), free_port(), free_port()];
    let homes: Vec<_> = ports.iter().map(|port| home(&format!("clientPort={port}\n{lines}"))).collect();
    let mut members: Vec<_> = (1..=3)
        .zip(&homes)
        .map(|(id, home)| {
            fs::write(home.path().join("myid"), format!("{id}\n")).unwrap();
            let grpc = (id == 3).then_some(("QUORATE_CLIENT_ADDR", "127.0.0.1:0"));
            start(serve(home.path()).envs(grpc))
        })
        .collect();
    // This member has neither an admin port nor a gRPC port, so only its log can name the next step.
    members[0].logged("`quorate init`");
    assert!(!word(ports[0], "srvr").contains("Mode: "));

    initialize(&mut members[2]);

    for member in &mut members {
        member.printed("ready");
    }

    let modes = eventually_blocking("one leads and two follow", || {
        let mut modes: Vec<_> = ports
            .iter()
            .filter_map(|port| {
                Some(word(*port, "srvr").lines().find_map(|line| line.strip_prefix("Mode: "))?.to_owned())
            })
            .collect();
        modes.sort();
        (modes.len() == 3 && modes[2] == "leader").then_some(modes)
    });
    assert_eq!(modes, ["follower", "follower", "leader"]);
}

/// ZooKeeper accepts this, because its servers do not compare their member lists.
#[test]
fn members_own_address_may_differ_from_the_one_its_peers_list() {
    let ports: Vec<_> = (0..6).map(|_| free_port()).collect();
    let homes: Vec<_> = ["0.0.0.0", "LOCALHOST", "127.0.0.1"]
        .iter()
        .enumerate()
        .map(|(own, name)| {
            let host = |server: usize| if server == own { name } else { "127.0.0.1" };
            let lines = (0..3).map(|n| format!("server.{}={}:{}:{}\n", n + 1, host(n), ports[2 * n], ports[2 * n + 1]));
            let listens = format!("quorate.peer_addr=127.0.0.1:{}\nquorate.client_addr=127.0.0.1:0\n", ports[2 * own]);
            let home = home(&format!("clientPort={}\n{listens}{}", free_port(), lines.collect::<String>()));
            fs::write(home.path().join("myid"), format!("{}\n", own + 1)).unwrap();
            home
        })
        .collect();
    let mut members: Vec<_> = homes.iter().map(|home| start(&mut serve(home.path()))).collect();
    initialize(&mut members[0]);
    for member in &mut members {
        member.printed("ready");
    }

    // After the address is corrected, the member rejoins the same ensemble.
    drop(members.remove(0));
    let file = homes[0].path().join("zoo.cfg");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("0.0.0.0", "127.0.0.1")).unwrap();
    start(&mut serve(homes[0].path())).err("ready");
}

#[test]
fn grpc_and_admin_listeners_open_when_configured_by_file_or_flag() {
    let home = home("quorate.client_addr=127.0.0.1:0\n");
    let peer = format!("127.0.0.1:{}", free_port());

    let mut member = start(serve(home.path()).args(["--peer-addr", &peer, "--admin-addr", "127.0.0.1:0"]));

    member.err("client door: ");
    member.err("admin door: ");
    initialize(&mut member);
}

#[test]
fn unusable_zoo_cfg_is_rejected_with_a_hint() {
    let missing = home("server.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\nserver.3=127.0.0.1:5:6\n");
    run(&mut serve(missing.path())).refused(2, "write this server's id from 1=127.0.0.1:1,2=");

    let exposed = home("clientPort=2181\nclientPortAddress=0.0.0.0\n");
    run(&mut serve(exposed.path())).refused(2, "--zookeeper-addr 0.0.0.0:2181 is reachable from other machines");

    let foreign = home("clientPort=2181\n");
    fs::create_dir(foreign.path().join("version-2")).unwrap();
    run(&mut serve(foreign.path())).refused(2, "`quorate import zookeeper://HOST:PORT/`");
    assert!(!foreign.path().join("quorate").exists(), "no data directory was created");

    run(&mut quorate(["serve", "--zoo-cfg", "/nowhere/zoo.cfg"]))
        .refused(2, "cannot load /nowhere/zoo.cfg: No such file");
}
