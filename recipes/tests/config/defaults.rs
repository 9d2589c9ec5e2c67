//! Defaults from the program and from files, below the ensemble and the environment.

use std::{fs, time::Duration};

use quorate_recipes::config::{Config, ConfigError, Env, Origin};
use serde::{Deserialize, Serialize};

use super::{client, ensemble, next, put};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Settings {
    port: u16,
    idle_timeout: Duration,
    hosts: Vec<String>,
    proxy: Option<String>,
    mode: Mode,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Mode {
    FailFast,
    Backoff { base_ms: u64 },
}

#[quorate_testkit::test]
async fn each_layer_overrides_the_ones_below_and_knows_its_origin() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let defaults = Settings {
        port: 1,
        idle_timeout: Duration::from_millis(1_500),
        hosts: vec!["a".into(), "b".into()],
        proxy: None,
        mode: Mode::Backoff { base_ms: 5 },
    };
    let builder = Config::spring(&client).application("orders").profiles(["prod"]).defaults(&defaults);
    assert_eq!(builder.clone().await.unwrap().bind::<Settings>("").unwrap(), defaults);

    let directory = tempfile::tempdir().unwrap();
    let [file, sibling] = ["app.toml", "app-prod.toml"].map(|name| directory.path().join(name));
    fs::write(&file, "port = 2\nhosts = ['c']").unwrap();
    fs::write(&sibling, "\nport = 3").unwrap();
    put(&client, "/config/application/port", 4).await;
    put(&client, "/config/application/mode", "fail-fast").await;
    let env = Env::of("ORDERS_", [("ORDERS_IDLE_TIMEOUT".to_owned(), "1m".to_owned())]);
    let config = builder.defaults_file(&file).override_with(env).debounce(Duration::ZERO).await.unwrap();
    let live = config.live::<Settings>("").await.unwrap();
    let mut values = live.changes();

    let idle_timeout = Duration::from_secs(60);
    let hosts = vec!["c".into()];
    assert_eq!(*live.load(), Settings { port: 4, idle_timeout, hosts, proxy: None, mode: Mode::FailFast });
    assert_eq!(config.origin("hosts[0]"), Some(Origin::File { path: file, line: 2 }));
    assert_eq!(config.origin("mode.backoff.base-ms"), Some(Origin::Default));

    client.delete("/config/application/port").await.unwrap();
    assert_eq!(next(&mut values).await.port, 3);
    let error = config.get::<bool>("port").unwrap_err().to_string();
    assert!(error.contains(&format!("(from {}:2)", sibling.display())), "{error}");
}

#[quorate_testkit::test]
async fn invalid_defaults_fail_the_start() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let directory = tempfile::tempdir().unwrap();

    for name in ["missing.yml", "unknown.ini"] {
        let error = Config::spring(&client).defaults_file(directory.path().join(name)).await.unwrap_err();
        assert!(matches!(&error, ConfigError::File(error) if error.path.ends_with(name)), "{error}");
    }
    assert!(matches!(Config::spring(&client).defaults(5).await, Err(ConfigError::Invalid { .. })));
}
