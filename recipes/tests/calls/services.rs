//! Callers of many services, and the weights of their instances.

use axum::Router;
use quorate_recipes::{
    Discovery, Instance, Registry, ServiceView,
    calls::{Http, HttpServices},
    discovery::LeastBusy,
};
use quorate_sidecar::testing::TestEnsemble;
use reqwest_middleware::ClientBuilder;

use super::local::{plain_client, serve_http};
use crate::logs;

#[quorate_testkit::test]
async fn hundreds_of_services_work_with_one_middleware_and_with_one_each() {
    let address = serve_http(Router::new().fallback(async |uri: http::Uri| uri.to_string())).await;
    let balancer = |number| -> Http {
        let name = format!("Service-{number}");
        let template = format!("http://{{address}}:{{port}}/{number}").parse().unwrap();
        let instance = Instance::builder(&name).http(address).uri_spec(template).build().unwrap();
        ServiceView::fixed(&name, [instance]).balancer(LeastBusy::default()).http()
    };
    let single = ClientBuilder::new(plain_client()).with((0..3000).map(balancer).collect::<HttpServices>());
    let chained = (0..300).map(balancer).fold(ClientBuilder::new(plain_client()), ClientBuilder::with);

    for client in [single.build(), chained.build()] {
        for (host, path) in [("service-0", "/0/"), ("SERVICE-299", "/299/"), (&*address.to_string(), "/")] {
            assert_eq!(client.get(format!("http://{host}/")).send().await.unwrap().text().await.unwrap(), path);
        }
    }
}

fn weighted(weight: &str) -> Instance {
    Instance::builder("weighted").address("127.0.0.1").port(1).meta("weight", weight).build().unwrap()
}

#[test]
fn weight_is_a_whole_number_in_any_spelling() {
    for text in ["50", "50.0", " +50 ", "050", "5e1", "50."] {
        assert_eq!(weighted(text).weight(), 50, "{text}");
    }
    for text in ["0.05", "2.5", "-3", "4294967296", "NaN", "inf", "5%", ""] {
        assert_eq!(weighted(text).weight(), 1, "{text}");
    }
    assert!(!weighted("0.0").is_up());
}

#[quorate_testkit::test]
async fn instance_and_its_caller_each_warn_once_of_an_invalid_weight() -> anyhow::Result<()> {
    logs::capture();
    let warnings = || logs::count(&["invalid weight", "weighted", "0.05"]);
    let ensemble = TestEnsemble::start(1).await?;
    let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;

    let registration = Registry::spring(&client).register(weighted("0.05").into()).await?;
    assert_eq!(warnings(), 1);

    let view = Discovery::spring(&client).service("weighted").watch().await?;
    registration.update(|instance| instance.tag("canary")).await?;
    view.refresh().await?;
    assert_eq!(warnings(), 2);
    Ok(())
}
