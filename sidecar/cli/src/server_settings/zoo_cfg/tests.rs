use std::path::Path;

use tempfile::TempDir;

use super::*;

/// A dataDir that contains a myid and a zoo.cfg. `DIR` in test strings is a placeholder for its path.
struct Home(TempDir);

impl Home {
    fn of(myid: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("myid"), myid).unwrap();
        Self(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn fill(&self, text: &str) -> String {
        text.replace("DIR", self.path().to_str().unwrap())
    }

    fn read_below(&self, text: &str, above: &Layer) -> Result<ZooCfg, String> {
        let file = self.path().join("zoo.cfg");
        fs::write(&file, self.fill(&format!("dataDir=DIR\n{text}"))).unwrap();
        read(&file, above).map_err(|error| error.to_string().replace(self.path().to_str().unwrap(), "DIR"))
    }

    fn read(&self, text: &str) -> Result<ZooCfg, String> {
        self.read_below(text, &Layer::default())
    }
}

const THREE: &str = "server.1=zk1:2888:3888\nserver.2=zk2:2888:3888\nserver.3=zk3:2888:3888\n";

#[track_caller]
fn refused(text: &str, told: &str) {
    let error = Home::of("1").read(text).unwrap_err();

    assert!(error.starts_with("cannot load DIR/zoo.cfg") && error.contains(told), "{text}: {error}");
}

#[test]
fn zoo_cfg_converts_to_member_settings() {
    let home = Home::of("2\n");

    let zoo = home
        .read(&format!(
            "tickTime=500\nclientPort=2181\nclientPortAddress=zk2\nmaxClientCnxns=7\nminSessionTimeout=1500\n\
             maxSessionTimeout=60000\nznode.container.checkIntervalMs=30000\n4lw.commands.whitelist=*\n\
             DigestAuthenticationProvider.superDigest=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=\n{THREE}"
        ))
        .unwrap();

    let layer = zoo.layer;
    assert_eq!((layer.id, layer.tick_ms, layer.connections_per_address), (Some(2), Some(500), Some(7)));
    assert_eq!(layer.ensemble.unwrap().to_string(), "1=zk1:2888,2=zk2:2888,3=zk3:2888");
    assert_eq!(layer.peer_addr.unwrap().to_string(), "zk2:2888");
    assert_eq!(layer.zookeeper_addr.unwrap().to_string(), "zk2:2181");
    assert_eq!(layer.data_dir.unwrap(), home.path().join("quorate"));
    assert_eq!((layer.session_timeout_min_ms, layer.session_timeout_max_ms), (Some(1500), Some(60_000)));
    assert_eq!(layer.reap_period_ms, Some(30_000));
    assert_eq!(layer.super_digest.unwrap().as_str(), "super:xQJmxLMiHGwaqBvst5y6rkB6HQs=");
    assert!(layer.four_letter_words.unwrap().allow(FourLetterWord::Wchp));
    assert_eq!((layer.client_addr, layer.admin_addr), (None, None));
    assert_eq!(zoo.notes, Vec::<String>::new());
}

#[test]
fn connection_throttle_limits_the_session_rate() {
    let home = Home::of("1\n");
    let check = |text: &str, expected: (Option<u32>, Option<u32>)| {
        let zoo = home.read(&format!("clientPort=2181\nclientPortAddress=zk1\n{text}\n{THREE}")).unwrap();
        assert_eq!((zoo.layer.sessions_per_second, zoo.layer.sessions_burst), expected, "{text}");
        assert_eq!(zoo.notes, Vec::<String>::new(), "{text}");
    };

    check("", (None, None));
    check("connection_throttle_tokens=0\nconnection_throttle_fill_count=5", (None, None));
    check("connection_throttle_tokens=200", (Some(1000), Some(200)));
    let filled = "connection_throttle_tokens=200\nconnection_throttle_fill_time=20\nconnection_throttle_fill_count=2";
    check(filled, (Some(100), Some(200)));
    check("connection_throttle_tokens=1\nconnection_throttle_fill_time=60000", (Some(1), Some(1)));
    let told = home.read(&format!("clientPort=2181\nconnection_throttle_freeze_time=100\n{THREE}")).unwrap().notes;
    assert!(told.iter().any(|note| note.starts_with("ignored connection_throttle_freeze_time")), "{told:?}");
}

#[test]
fn a_standalone_server_needs_no_myid_or_server_lines() {
    let home = Home::of("");
    fs::remove_file(home.path().join("myid")).unwrap();

    let zoo = home.read("clientPort=2181").unwrap();

    assert_eq!(zoo.layer.id, Some(1));
    assert_eq!(zoo.layer.ensemble.unwrap().to_string(), "1=127.0.0.1:7201");
    assert_eq!(zoo.layer.tick_ms, Some(3000), "ZooKeeper's default");
    assert!(zoo.notes[0].starts_with("no server lines: running as a single-member ensemble"), "{:?}", zoo.notes);
}

#[test]
fn higher_layers_override_the_file() {
    let home = Home::of("9");
    fs::create_dir(home.path().join("version-2")).unwrap();
    let above = Layer {
        id: Some(1),
        data_dir: Some("/elsewhere".into()),
        zookeeper_addr: Some(Address::loopback(1)),
        ..Layer::default()
    };

    let layer = home.read_below(&format!("clientPort=2181\n{THREE}"), &above).unwrap().layer;

    assert_eq!((layer.id, layer.data_dir, layer.zookeeper_addr), (Some(1), None, None));
}

#[test]
fn quorate_keys_match_the_toml_keys() {
    let home = Home::of("1");

    let layer = home
        .read("quorate.client_addr=127.0.0.1:7101\nquorate.insecure=true\nquorate.tick_ms=100\ntickTime=2000")
        .unwrap()
        .layer;

    assert_eq!(layer.client_addr, Some(Address::loopback(7101)));
    assert_eq!((layer.insecure, layer.tick_ms), (Some(true), Some(100)));
    refused(
        "quorate.client_adress=127.0.0.1:1",
        "line 2: unknown key `quorate.client_adress`; did you mean `quorate.client_addr`?",
    );
    refused("quorate.tick_ms=fast", "line 2: quorate.tick_ms: ");
    refused("quorate.ensemble=1=a:1", "line 2: unknown key `quorate.ensemble`");
}

#[test]
fn client_port_binds_to_loopback_unless_an_address_or_insecure_is_set() {
    let home = Home::of("1");
    let open = |text: &str, insecure| {
        let above = Layer { insecure, ..Layer::default() };
        home.read_below(text, &above).unwrap().layer.zookeeper_addr.map(|address| address.to_string())
    };

    assert_eq!(open("clientPort=2181", None).unwrap(), "127.0.0.1:2181");
    assert_eq!(open("clientPort=2181", Some(true)).unwrap(), "0.0.0.0:2181");
    assert_eq!(open("clientPort=2181\nclientPortAddress=::1", None).unwrap(), "[::1]:2181");
    assert_eq!(open("server.1=a:1:2;10.0.0.1:2181", None).unwrap(), "10.0.0.1:2181");
    assert_eq!(open("clientPort=2181\nserver.1=a:1:2;10.0.0.1:2181", None).unwrap(), "10.0.0.1:2181");
    assert_eq!(open("server.1=a:1:2", None), None);
    assert_eq!(open("clientPort=0", Some(true)), None, "ZooKeeper's word for none");
    assert_eq!(open("clientPort=0\nserver.1=a:1:2;10.0.0.1:2181", None).unwrap(), "10.0.0.1:2181");
}

#[test]
fn members_of_a_dynamic_file_are_read() {
    let home = Home::of("3");
    fs::write(home.path().join("dynamic"), format!("{THREE}version=100000000\nweight.1=2\n")).unwrap();

    let zoo = home.read("dynamicConfigFile=DIR/dynamic").unwrap();

    assert_eq!(zoo.layer.ensemble.unwrap().to_string(), "1=zk1:2888,2=zk2:2888,3=zk3:2888");
    assert_eq!(zoo.notes, ["ignored weight.1: every voter has one vote, and a quorum is a simple majority"]);
    let beside = home.read("dynamicConfigFile=DIR/dynamic\nserver.1=a:1:2").unwrap_err();
    assert!(
        beside.contains("server.1 cannot be combined with dynamicConfigFile; move it into DIR/dynamic"),
        "{beside}"
    );
    fs::write(home.path().join("more"), format!("{THREE}clientPort=2181\n")).unwrap();
    let more = home.read("dynamicConfigFile=DIR/more").unwrap_err();
    let told = "DIR/more, line 4: clientPort is not allowed in the dynamic configuration file; move it into ";
    assert_eq!(more, format!("cannot load {told}DIR/zoo.cfg"));
    fs::write(home.path().join("empty"), "").unwrap();
    let empty = home.read("dynamicConfigFile=DIR/empty").unwrap_err();
    assert!(empty.starts_with("cannot load DIR/empty: there are no server lines"), "{empty}");
    let gone = home.read("dynamicConfigFile=DIR/gone").unwrap_err();
    assert!(gone.starts_with("cannot load DIR/gone: No such file"), "{gone}");
}

#[test]
fn ignored_keys_are_reported_by_reason() {
    let home = Home::of("1");

    let notes = home
        .read(
            "initLimit=10\nsyncLimit=5\nautopurge.purgeInterval=1\nmy.plugin=x\nssl.ciphersuites=x\n\
             4lw.commands.whitelist=ruok,reqs\nserver.1=a:1:2\nserver.2=b:1:2:observer",
        )
        .unwrap()
        .notes;

    assert_eq!(
        notes,
        [
            "ignored server.2: observers are not listed as members; start them with --join",
            "4lw.commands.whitelist: ignored reqs, which Quorate does not support",
            "ignored initLimit, syncLimit: Raft has its own timing and transport; see --election-timeout-ms",
            "ignored autopurge.purgeInterval: every write is synced, and old logs and snapshots are purged automatically",
            "ignored ssl.ciphersuites: this TLS setting is not supported (docs/operations/security.md)",
            "ignored my.plugin: unknown key",
        ]
    );
}

#[test]
fn srvr_and_isro_are_always_allowed() {
    let words = |list: &str| {
        let layer = Home::of("1").read(&format!("4lw.commands.whitelist={list}")).unwrap().layer;
        layer.four_letter_words.unwrap()
    };

    for (list, told) in
        [("ruok", "isro,ruok,srvr"), ("", "isro,srvr"), ("srvr, isro", "isro,srvr"), ("nope", "isro,srvr")]
    {
        assert_eq!(words(list), told.parse().unwrap(), "{list}");
    }
}

#[test]
fn member_id_must_be_readable_valid_and_in_the_server_list() {
    let home = Home::of("");
    let told = |myid: Option<&str>| {
        match myid {
            Some(text) => fs::write(home.path().join("myid"), text).unwrap(),
            None => fs::remove_file(home.path().join("myid")).unwrap(),
        }
        home.read(THREE).unwrap_err()
    };

    let list = "1=zk1:2888,2=zk2:2888,3=zk3:2888";
    let four = told(Some("4"));
    assert_eq!(
        four,
        format!(
            "cannot load DIR/zoo.cfg: member id 4 is not among the servers {list}; correct myid or --id, or add server.4"
        )
    );
    let none = told(Some("one"));
    assert!(none.contains("invalid member id `one` in DIR/myid"), "{none}");
    let missing = told(None);
    assert!(missing.contains("cannot read the member id from DIR/myid") && missing.contains(list), "{missing}");
}

#[test]
fn data_directory_with_zookeeper_data_is_rejected() {
    let home = Home::of("1");
    fs::create_dir(home.path().join("version-2")).unwrap();

    let error = home.read("clientPort=2181").unwrap_err();

    assert!(error.contains("DIR contains ZooKeeper data (version-2)"), "{error}");
    assert!(error.contains("`quorate import zookeeper://HOST:PORT/`"), "{error}");
}

#[test]
fn invalid_files_are_rejected() {
    refused("tickTime=fast", "line 2: invalid value `fast` for tickTime");
    refused("tickTime=1\ntickTime=2", "line 3: tickTime is already set to a different value on line 2");
    refused("server.1=a:1:2\nserver.1=b:1:2", "line 3: server.1 is already set");
    refused("server.1=a:1:2\nserver.2=a:1:3", "server.1 and server.2 have the same address a:1");
    refused("server.1=a:1:1", "line 2: server.1: peer port and election port are both 1");
    refused("server.1=a:1", "line 2: server.1: invalid server address `a:1`");
    refused("server.0=a:1:2", "line 2: invalid key `server.0`");
    refused("server.255=a:1:2", "invalid key `server.255`");
    refused("server.1=a:1:2:observer", "all servers are observers");
    refused("server.1=a:1:2:observer\nserver.2=b:1:2", "this server (server.1) is an observer");
    refused("clientPort=2181\nserver.1=a:1:2;2182", "clientPort is 2181, but server.1 specifies 2182");
    refused("clientPort=70000", "invalid value `70000` for clientPort: expected a port");
    refused("clientPortAddress=a", "clientPortAddress requires clientPort");
    refused(
        "minSessionTimeout=90\nmaxSessionTimeout=80",
        "line 3: invalid value 80 for maxSessionTimeout: expected 90 to 86400000",
    );
    refused("tickTime=0", "line 2: invalid value 0 for tickTime: expected 10 to 60000");
    refused(
        "tickTime=2000\nmaxSessionTimeout=3000",
        "line 3: invalid value 3000 for maxSessionTimeout: expected 4000 to 86400000",
    );
    refused(
        "tickTime=2000\nminSessionTimeout=50000",
        "line 3: invalid value 50000 for minSessionTimeout: expected 20 to 40000",
    );
    refused("minSessionTimeout=0", "line 2: invalid value 0 for minSessionTimeout: expected 20 to 86400000");
    refused(
        "znode.container.checkIntervalMs=5",
        "line 2: invalid value 5 for znode.container.checkIntervalMs: expected 100 to",
    );
    refused("standaloneEnabled=false", "there are no server lines, but standaloneEnabled=false requires them");
    refused("clientport=2181", "line 2: unknown key `clientport`; did you mean `clientPort`?");
    refused("maxSesionTimeout=1", "did you mean `maxSessionTimeout`?");
    refused("a=\\u12", "line 2: invalid escape in \"a\": `\\u` must be followed");
    refused(
        "maxClientCnxns = 60 # sixty",
        "`60 # sixty` for maxClientCnxns: expected a non-negative decimal integer (a comment must be on its own line",
    );
    refused(
        "DigestAuthenticationProvider.superDigest=super:secret",
        "line 2: DigestAuthenticationProvider.superDigest: invalid super digest",
    );
    refused("quorate.super_digest=12345678", "line 2: quorate.super_digest: invalid super digest");
}

#[test]
fn empty_value_is_rejected_instead_of_using_the_default() {
    for key in ["tickTime", "clientPort", "maxClientCnxns", "minSessionTimeout", "dataLogDir", "quorumListenOnAllIPs"] {
        refused(&format!("{key}="), &format!("line 2: {key} has an empty value"));
    }
    let home = Home::of("1");
    let zoo = home.read("clientPort=2181\nclientPortAddress=\nDigestAuthenticationProvider.superDigest=").unwrap();
    assert_eq!(zoo.layer.zookeeper_addr, Some(Address::loopback(2181)), "as Java has it");
}

/// If such lines were ignored, each server would bootstrap its own ensemble.
#[test]
fn a_server_line_whose_key_is_misspelt_is_refused() {
    for key in ["server1", "Server.1", "server_1", "servers.1", "sever.1"] {
        refused(&format!("{key}=zk1:2888:3888"), &format!("line 2: unknown key `{key}`; did you mean `server.1`?"));
    }
    refused("server.one=zk1:2888:3888", "line 2: invalid key `server.one`");
    let home = Home::of("1");
    fs::write(home.path().join("dynamic"), "server1=zk1:2888:3888\n").unwrap();
    let told = home.read("dynamicConfigFile=DIR/dynamic").unwrap_err();
    assert_eq!(told, "cannot load DIR/dynamic, line 1: unknown key `server1`; did you mean `server.1`?");
}

#[test]
fn byte_order_mark_is_ignored_in_zoo_cfg_and_myid() {
    let home = Home::of("\u{feff}2\r\n");
    let file = home.path().join("marked.cfg");
    fs::write(&file, home.fill(&format!("\u{feff}tickTime=500\r\ndataDir=DIR\r\n{THREE}"))).unwrap();

    let layer = read(&file, &Layer::default()).unwrap().layer;

    assert_eq!((layer.id, layer.tick_ms), (Some(2), Some(500)));
}

#[test]
fn latin1_is_accepted_only_in_comments() {
    let home = Home::of("1");
    let file = home.path().join("latin1.cfg");
    let read_bytes = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        read(&file, &Layer::default()).map_err(|error| error.to_string())
    };

    assert_eq!(read_bytes(b"# ge\xe4ndert\ntickTime=500\ndataDir=/data").unwrap().layer.tick_ms, Some(500));
    let error = read_bytes(b"tickTime=500\ndataDir=/donn\xe9es").unwrap_err();
    assert!(error.ends_with("latin1.cfg, line 2: the file is not valid text; save it as UTF-8"), "{error}");

    for path in ["/données", "/mes\\ données", "/don\\\n  nées"] {
        let error = read_bytes(&[b"# ge\xe4ndert\ndataDir=", path.as_bytes()].concat()).unwrap_err();
        assert!(error.contains("line 2: dataDir is not ASCII") && error.contains("move the data"), "{error}");
    }
    read_bytes(b"# ge\xe4ndert\ndataDir=/donn\\u00e9es").unwrap();
    read_bytes("# geändert\ndataDir=/données".as_bytes()).unwrap();
}

#[test]
fn jute_maxbuffer_sets_the_request_limit_but_not_the_node_size_limit() {
    let home = Home::of("1");
    let told = |text: &str| {
        let zoo = home.read(&format!("clientPort=2181\nclientPortAddress=zk1\n{text}\n{THREE}")).unwrap();
        (zoo.request_bytes_max, zoo.notes)
    };

    assert_eq!(told(""), (None, Vec::new()));
    assert_eq!(told("jute.maxbuffer=500000"), (Some(500_000), Vec::new()));
    let expected = "jute.maxbuffer=4194304: requests are limited to 4194304 bytes, but node data is still limited to \
                    1048576 bytes";
    assert_eq!(told("jute.maxbuffer=4194304"), (Some(4_194_304), vec![expected.to_owned()]));
    let (taken, notes) = told("jute.maxbuffer=99999999999");
    assert_eq!(taken, Some(4_194_304));
    assert!(notes[0].contains("requests are limited to 4194304 bytes"), "{notes:?}");
    refused("jute.maxbuffer=0", "line 2: invalid value `0` for jute.maxbuffer: expected a size of at least 1024");
    refused("jute.maxbuffer=4M", "line 2: invalid value `4M` for jute.maxbuffer");
}

#[test]
fn a_negative_connection_limit_means_unlimited() {
    assert_eq!(Home::of("1").read("maxClientCnxns=-1").unwrap().layer.connections_per_address, Some(0));
    refused("clientPort=-1", "line 2: invalid value `-1` for clientPort");
}

#[test]
fn unsupported_authentication_is_rejected() {
    for key in keys::PROTECTION {
        refused(
            &format!("{key}=true"),
            &format!("line 2: {key}=true requires an authentication method that Quorate cannot enforce"),
        );
        Home::of("1").read(&format!("{key}=false")).unwrap();
    }
    refused("DigestAuthenticationProvider.digestAlg=SHA-256", "recreate the digest ACLs with SHA1");
}

#[test]
fn tls_is_enabled_where_zookeeper_would_use_it() {
    let home = Home::of("1");
    let stores = "ssl.keyStore.location=/a/key.pem\nssl.trustStore.location=/a/ca.pem\nssl.clientAuth=want\n";
    let read = |text: &str| home.read(&format!("{stores}{text}")).map(|read| read.layer);

    let unused = read("clientPort=2181").unwrap();
    assert_eq!((unused.tls_cert, unused.zookeeper_tls_addr), (None, None));

    let layer = read("secureClientPort=2281\nX509AuthenticationProvider.superUser=CN=ann,O=Acme").unwrap();
    assert_eq!(layer.tls_cert.as_deref(), Some("/a/key.pem".as_ref()));
    assert_eq!((layer.tls_key, layer.tls_ca), (layer.tls_cert, Some("/a/ca.pem".into())));
    assert_eq!(layer.zookeeper_tls_addr, Some("0.0.0.0:2281".parse().unwrap()));
    assert_eq!(layer.operators, Some(vec!["x509:CN=ann,O=Acme".to_owned()]));
    assert_eq!(layer.client_auth, Some(quorate_sidecar::ClientAuth::Optional));

    let quorum = read("sslQuorum=true\nssl.quorum.trustStore.location=/a/quorum.pem\nclientPort=2181").unwrap();
    assert_eq!(quorum.tls_peer_ca, Some("/a/quorum.pem".into()));
    assert_eq!(quorum.zookeeper_addr, Some("0.0.0.0:2181".parse().unwrap()), "it takes TLS from everywhere");

    let two = home.read(&format!("{stores}sslQuorum=true\nssl.quorum.keyStore.location=/a/quorum-key.pem")).unwrap();
    assert_eq!(two.stores.peer_key_store, Some("/a/quorum-key.pem".into()));

    // Nothing is relaxed for a member that other hosts can reach, unless it runs with --insecure.
    let exposed = home.read(&format!("{stores}clientPort=2181\nsecureClientPort=2281\n{THREE}")).unwrap();
    assert!(exposed.layer.tls_cert.is_some() && !exposed.stores.plaintext_peers);
    let insecure = read(&format!("clientPort=2181\nsecureClientPort=2281\nquorate.insecure=true\n{THREE}")).unwrap();
    assert_eq!((insecure.tls_cert, insecure.zookeeper_tls_addr), (None, None));
    read("clientPort=2181\nssl.keystore.location=/a/key.pem").unwrap();

    let enforcing =
        |schemes| read(&format!("secureClientPort=2281\nenforce.auth.enabled=true\nenforce.auth.schemes={schemes}"));
    let layer = enforcing("x509").unwrap();
    assert_eq!((layer.tls_only, layer.client_auth), (Some(true), Some(quorate_sidecar::ClientAuth::Certificate)));
    assert!(enforcing("x509,digest").unwrap_err().contains("(enforce.auth.schemes=x509,digest)"));
    assert!(enforcing("x509\nquorate.tls_only=false").unwrap_err().contains("but --tls-only=false admits"));

    let bare = home.read("sslQuorum=true").unwrap_err();
    assert!(bare.contains("sslQuorum requires a certificate"), "{bare}");
    let odd = read("secureClientPort=2281\nsecureClientPortAddress=a b").unwrap_err();
    assert!(odd.contains("`a b` for secureClientPortAddress: expected a host name"), "{odd}");
}
