//! The OpenAPI document suits generators, and Schemathesis checks the responses to generated requests against it.

use std::{net::TcpListener, path::Path};

use quorate_recipes::discovery::{Instance, Registry};
use quorate_testkit::peers;
use serde_json::Value;
use tokio::process::Command;

use crate::harness::Harness;

#[quorate_testkit::test]
async fn the_document_has_no_construct_that_breaks_generators() {
    let h = Harness::start(1).await;
    let document = h.http(1).get("/api/v1/openapi.json").await.ok();
    assert_eq!(document["components"]["schemas"]["Lease"]["properties"]["token"]["format"], "int64");
    let outcome = &document["components"]["schemas"]["Job"]["properties"]["runs"]["items"]["properties"]["outcome"];
    assert!(outcome["enum"].is_null() && outcome["x-extensible-enum"].is_array(), "a closed enum: {outcome}");

    let mut unvisited = vec![&document];
    while let Some(value) = unvisited.pop() {
        let types = value["type"].as_array().into_iter().flatten().chain([&value["type"]]);
        if types.filter_map(Value::as_str).any(|name| name == "integer") {
            let fits_32_bits = value["maximum"].as_i64().is_some_and(|maximum| maximum <= i32::MAX.into());
            assert!(value["format"] == "int64" || value["format"] == "int32" && fits_32_bits, "no format: {value}");
        }
        assert!(!value["const"].is_boolean(), "a boolean constant: {value}");
        assert!(!value["enum"].is_array() || !value["type"].is_null(), "an enum without a type: {value}");
        assert!(!value["type"].is_array() || value["default"].is_null(), "a nullable value with a default: {value}");
        unvisited.extend(value.as_array().into_iter().flatten());
        unvisited.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: needs Schemathesis"]
async fn responses_conform_to_the_openapi_document() {
    run_schemathesis(&["--phases=examples,fuzzing", "--max-examples=10"]).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "slow: takes about a minute"]
async fn responses_to_many_requests_conform_to_the_openapi_document() {
    run_schemathesis(&["--phases=examples,coverage,fuzzing", "--max-examples=50"]).await;
}

async fn run_schemathesis(arguments: &[&str]) {
    let environment = peers::find(peers::SCHEMATHESIS);
    let h = Harness::start(1).await;
    let client = h.client().await;
    let instance = Instance::builder("orders").address("127.0.0.1").port(8080).tag("canary");
    let _registered = Registry::spring(&client).register(instance).await.unwrap();
    client.set("/config/orders/size", "10").or_create().await.unwrap();
    let check_target = TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let hooks = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../integration/interop/schemathesis/hooks.py");

    let output = Command::new(environment.join("bin/schemathesis"))
        .args(["run", &format!("{}/api/v1/openapi.json", h.url(1)), "--url", &h.url(1)])
        // A schema cannot say which names are valid in a path, so a request that matches it may be rejected.
        .args(["--checks=all", "--exclude-checks=positive_data_acceptance"])
        // Generated tokens would end most requests with status 401.
        .args(["--generation-with-security-parameters=false", "--generation-deterministic", "--no-color"])
        .arg("--suppress-health-check=all")
        .args(arguments)
        .env_clear()
        .env("SCHEMATHESIS_HOOKS", hooks)
        .env("CHECK_PORT", check_target.local_addr().unwrap().port().to_string())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(&directory)
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();

    let report = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}{errors}");
    println!("{report}");
}
