//! Edits with expected values, overlays and edits of several contexts.

use quorate_recipes::{
    config::{Config, ConfigError},
    internal::stored_settings,
};

use super::{client, ensemble, orders, put, soon};

fn pairs(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    settings.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

#[quorate_testkit::test]
async fn an_edit_with_expected_values_is_checked_against_the_ensemble() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/orders/pool/maxSize", 1).await;
    put(&client, "/config/application/host", "shared").await;
    let config = orders(&client).await;
    let edit = |max| config.edit().expect("pool.max-size", Some(max)).expect("host", None).set("other", "x");

    let outdated = edit("1");
    let current = edit("2").set("pool.max-size", 3);
    put(&client, "/config/orders/pool/maxSize", 2).await;

    let Err(ConfigError::Mismatch { current: values, .. }) = outdated.commit().await else { panic!("no mismatch") };
    assert_eq!(values, [("host".to_owned(), None), ("pool.max-size".to_owned(), Some("2".to_owned()))]);
    assert_eq!(stored_settings(&config, "/config/orders"), pairs(&[("pool.maxSize", "2")]));

    let before = config.revision();
    let revision = current.commit().await.unwrap();
    assert_eq!(soon("a change", config.changed_since(before)).await.unwrap().revision(), revision);
    assert_eq!(stored_settings(&config, "/config/orders"), pairs(&[("other", "x"), ("pool.maxSize", "3")]));
}

#[quorate_testkit::test]
async fn only_one_of_two_edits_that_expect_each_others_keys_succeeds() {
    let ensemble = ensemble(1).await;
    let one = orders(&client(&ensemble).await).await;
    let two = orders(&client(&ensemble).await).await;

    for round in 0..5 {
        let a = format!("a{round}");
        let b = format!("b{round}");
        let results = tokio::join!(
            one.edit().expect(&b, None).set(&a, 1).commit(),
            two.edit().expect(&a, None).set(&b, 1).commit()
        );

        let mismatch = |error: &ConfigError| matches!(error, ConfigError::Mismatch { .. });
        assert!(matches!(&results, (Ok(_), Err(error)) | (Err(error), Ok(_)) if mismatch(error)), "{results:?}");
    }
}

#[quorate_testkit::test]
async fn overlays_of_two_contexts_replace_lists_in_one_transaction() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    config.edit().overlay([("hosts[0]", "a"), ("hosts[1]", "b"), ("kept", "1")]).commit().await.unwrap();
    put(&client, "/config/orders/ports/0", 1).await;
    put(&client, "/config/orders/ports/1", 2).await;
    config.refresh().await.unwrap();

    let edit =
        config.edit().overlay([("hosts[0]", "c"), ("ports[0]", "3")]).and(config.edit().profile("prod").set("p", 1));
    let preview = edit.preview().unwrap();
    let revision = edit.commit().await.unwrap();

    let keys: Vec<_> = preview.iter().map(|change| &*change.key).collect();
    assert_eq!(keys, ["hosts[0]", "hosts[1]", "ports[0]", "ports.0", "ports.1", "p"]);
    assert_eq!(
        stored_settings(&config, "/config/orders"),
        pairs(&[("hosts[0]", "c"), ("kept", "1"), ("ports[0]", "3")])
    );
    for path in ["/config/orders/hosts[0]", "/config/orders,prod/p"] {
        assert_eq!(client.get(path).await.unwrap().stat.mzxid, revision);
    }

    config.edit().set("kept", 1).remove_others().commit().await.unwrap();
    assert_eq!(stored_settings(&config, "/config/orders"), pairs(&[("kept", "1")]));
    let large = config.edit().set("large", "x".repeat(1 << 20)).commit().await;
    assert!(matches!(large, Err(ConfigError::TooLarge { .. })), "{large:?}");
}

#[quorate_testkit::test]
async fn spellings_of_one_key_do_not_replace_each_other_silently() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/orders/codes/-1", "failed").await;
    let config = orders(&client).await;

    for edit in [
        config.edit().set("codes.1", "done"),
        config.edit().remove("codes.1"),
        config.edit().set("a.-1", 1).set("a.1", 2),
        config.edit().change_all([("a.Key", Some(1)), ("a.key", Some(2))]),
        config.edit().change_all([("a.Key", Some(1)), ("a.key", None)]),
        config.edit().overlay([("a.1-2", 1), ("a.12", 1)]),
    ] {
        let result = edit.commit().await;
        assert!(matches!(result, Err(ConfigError::Collision { .. })), "{result:?}");
    }

    config
        .edit()
        .overlay([("maxSize", 1)])
        .set("max-size", 2)
        .remove("codes.-1")
        .set("codes.1", 3)
        .commit()
        .await
        .unwrap();
    assert_eq!(stored_settings(&config, "/config/orders"), pairs(&[("codes.1", "3"), ("max-size", "2")]));
    assert!(client.exists("/config/orders/codes").await.unwrap().is_none());
}

#[quorate_testkit::test]
async fn the_last_call_for_any_spelling_of_a_key_wins() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/orders/tls.v1_2", "off").await;
    let config = orders(&client).await;

    let edit = config.edit().set("maxSize", 1).set("max-size", 2).set("minSize", 1).remove("min-size");
    edit.set("tls.v1-2", "on").commit().await.unwrap();

    assert_eq!(stored_settings(&config, "/config/orders"), pairs(&[("max-size", "2"), ("tls.v1_2", "on")]));
}

#[quorate_testkit::test]
async fn a_viewer_does_not_reveal_its_environment() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/application/a", "${PATH} ${b:1}").await;

    let snapshot = Config::spring(&client).viewer().await.unwrap().snapshot();

    let setting = snapshot.settings().next().unwrap();
    assert_eq!((setting.key, setting.value, setting.raw), ("a", Some("${PATH} 1"), Some("${PATH} ${b:1}")));
}
