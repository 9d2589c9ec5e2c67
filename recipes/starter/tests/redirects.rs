//! What the target of a redirect receives.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    extract::Path,
    http::{Extensions, HeaderMap, Method, StatusCode, Uri},
    response::Redirect,
    routing::{any, get},
};
use futures_util::future::BoxFuture;
use quorate_recipes::{Instance, Registry, task::describe};
use quorate_starter::{Boot, HttpClient, Result, Service, testing::TestService};
use quorate_testkit::wait::eventually;
use reqwest::{Request, Response};
use reqwest_middleware::{ClientBuilder, Next};
use tokio::{net::TcpListener, sync::oneshot, time::sleep};

/// Serves `/STATUS?LOCATION` with a redirect, and `/echo` with the method, the names of the headers and the body.
async fn server() -> SocketAddr {
    let redirect = async |Path(status): Path<u16>, uri: Uri| {
        (StatusCode::from_u16(status).unwrap(), [("location", uri.query().unwrap().to_owned())])
    };
    let echo = async |method: Method, headers: HeaderMap, body: String| {
        let mut names: Vec<_> = headers.keys().map(ToString::to_string).collect();
        names.sort();
        format!("{method} {} {body}", names.join(","))
    };
    serve(async |_| Router::new().route("/echo", any(echo)).route("/{status}", any(redirect))).await
}

async fn serve(router: impl AsyncFnOnce(SocketAddr) -> Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router(address).await).into_future());
    address
}

fn add_credentials<'a>(
    mut request: Request,
    extensions: &'a mut Extensions,
    next: Next<'a>,
) -> BoxFuture<'a, reqwest_middleware::Result<Response>> {
    request.headers_mut().insert("x-from-middleware", "secret".parse().unwrap());
    next.run(request, extensions)
}

/// Returns a client of the service `billing`, which has these instances.
async fn client(instances: &[SocketAddr]) -> Result<(HttpClient, impl Sized + use<>)> {
    let (sender, boot) = oneshot::channel();
    let wiring = async move |boot: Boot| -> Result<Service> {
        sender.send(boot.clone()).unwrap();
        Ok(boot.service(()))
    };
    let shop = TestService::builder().set("spring.application.name", "shop").start(wiring).await?;
    let mut registrations = Vec::new();
    for address in instances {
        registrations
            .push(Registry::spring(shop.client()).register(Instance::builder("billing").http(*address)).await?);
    }
    let http = ClientBuilder::from_client(boot.await?.http(["billing"]).await?).with(add_credentials).build();
    eventually("an instance", async || http.get("http://billing/echo").send().await.is_ok()).await;
    Ok((http, (shop, registrations)))
}

async fn call(http: &HttpClient, method: Method, url: String) -> Result<String> {
    let request = http.request(method, url).header("x-api-key", "secret").bearer_auth("secret");
    let request = request.header("range", "bytes=0-").header("content-type", "text/plain");
    Ok(request.body("data").send().await?.error_for_status()?.text().await?)
}

#[quorate_testkit::test]
async fn another_server_receives_no_credentials() -> Result<()> {
    let [instance, outside, storage] = [server().await, server().await, server().await];
    let (http, _running) = client(&[instance]).await?;

    for first in ["billing".to_owned(), outside.to_string()] {
        let redirected = async |method: &str, status| {
            call(&http, method.parse()?, format!("http://{first}/{status}?http://{storage}/echo")).await
        };
        for (method, status) in [("GET", 303), ("POST", 301), ("POST", 302), ("POST", 303), ("DELETE", 303)] {
            assert_eq!(redirected(method, status).await?, "GET accept,host,range ", "{first} {method} {status}");
        }
        for (method, status) in [("GET", 301), ("GET", 308), ("POST", 307), ("PUT", 308), ("PUT", 301), ("DELETE", 302)]
        {
            let expected = format!("{method} accept,content-length,content-type,host,range data");
            assert_eq!(redirected(method, status).await?, expected, "{first} {status}");
        }
        let several = format!("http://{first}/302?/302?http://{storage}/302?http://{outside}/echo");
        assert_eq!(call(&http, Method::GET, several).await?, "GET accept,content-length,content-type,host,range data");
    }
    Ok(())
}

#[quorate_testkit::test]
async fn write_is_repeated_only_where_reqwest_would_repeat_it() -> Result<()> {
    let [instance, storage] = [server().await, server().await];
    let (http, _running) = client(&[instance]).await?;
    let plain = ClientBuilder::new(reqwest::Client::builder().no_proxy().build()?).build();
    let without_headers = |echo: String| echo.split(' ').step_by(2).collect::<Vec<_>>().join(" ");

    for method in [Method::GET, Method::POST, Method::PUT] {
        for status in [301, 302, 303, 307, 308] {
            for path in [
                format!("/{status}?/307?http://{storage}/echo"),
                format!("/307?http://{storage}/{status}?/307?http://{instance}/echo"),
            ] {
                let expected = call(&plain, method.clone(), format!("http://{instance}{path}")).await?;
                let seen = call(&http, method.clone(), format!("http://billing{path}")).await?;
                assert!(!seen.contains("x-"), "{method} {path}: {seen}");
                assert_eq!(without_headers(seen), without_headers(expected), "{method} {path}");
            }
        }
    }
    Ok(())
}

#[quorate_testkit::test]
async fn redirect_to_https_keeps_its_request_only_on_the_same_host() -> Result<()> {
    /// The target has no TLS, so this sees a response only if the original request has stopped at the redirect.
    fn mark_stopped<'a>(
        request: Request,
        extensions: &'a mut Extensions,
        next: Next<'a>,
    ) -> BoxFuture<'a, reqwest_middleware::Result<Response>> {
        Box::pin(async {
            next.run(request, extensions).await?;
            Err(reqwest_middleware::Error::Middleware(anyhow::anyhow!("stopped at the redirect")))
        })
    }
    let [instance, outside, target] = [server().await, server().await, server().await];
    let (http, _running) = client(&[instance]).await?;
    let http = ClientBuilder::from_client(http).with(mark_stopped).build();

    for (host, is_kept) in [("127.0.0.1", true), ("localhost", false)] {
        let url = format!("http://{outside}/307?https://{host}:{}/echo", target.port());
        let error = describe(http.get(url).send().await.unwrap_err());
        assert_eq!(!error.contains("stopped at the redirect"), is_kept, "{error}");
    }
    Ok(())
}

#[quorate_testkit::test]
async fn redirected_upload_of_a_stream_is_an_error() -> Result<()> {
    let [instance, storage] = [server().await, server().await];
    let (http, _running) = client(&[instance]).await?;

    for first in ["billing".to_owned(), instance.to_string()] {
        let upload = |method, path| {
            http.request(method, format!("http://{first}/{path}")).body(reqwest::Body::wrap("data".to_owned())).send()
        };
        for path in [format!("307?http://{storage}/echo"), "308?/echo".to_owned(), "301?/echo".to_owned()] {
            let error = describe(upload(Method::PUT, path).await.unwrap_err());
            assert!(error.contains("the body is a stream"), "{error}");
        }
        let result = upload(Method::POST, format!("303?http://{storage}/echo")).await?.text().await?;
        assert!(result.starts_with("GET "), "{result}");
    }
    Ok(())
}

#[quorate_testkit::test]
async fn same_server_and_other_instances_receive_the_whole_request() -> Result<()> {
    let [first, second, outside] = [server().await, server().await, server().await];
    let (http, _running) = client(&[first, second]).await?;

    for url in [
        format!("http://billing/307?http://{first}/307?http://{second}/echo"),
        "http://billing/307?/echo".to_owned(),
        format!("http://{outside}/308?/echo"),
    ] {
        let seen = call(&http, Method::POST, url).await?;
        assert!(seen.starts_with("POST ") && seen.ends_with("x-api-key,x-from-middleware data"), "{seen}");
    }
    Ok(())
}

#[quorate_testkit::test]
async fn loop_between_servers_and_a_silent_target_are_errors() -> Result<()> {
    let to = |address| Router::new().fallback(get(async move || Redirect::to(&format!("http://{address}/"))));
    let looping = serve(async |first| to(serve(async |_| to(first)).await)).await;
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let (http, _running) = client(&[server().await]).await?;

    let error = describe(http.get(format!("http://billing/302?http://{looping}/")).send().await.unwrap_err());
    assert!(error.contains("too many redirects"), "{error}");
    let request = http.get(format!("http://billing/302?http://{}/", silent.local_addr()?));
    assert!(request.timeout(Duration::from_millis(300)).send().await.unwrap_err().is_timeout());
    Ok(())
}

#[quorate_testkit::test]
async fn default_timeout_covers_the_call_and_its_redirects() -> Result<()> {
    let target = server().await;
    let slow = |location: String| {
        let redirect = async move || {
            sleep(Duration::from_secs(6)).await;
            Redirect::to(&location)
        };
        Router::new().route("/echo", get(async || ())).route("/slow", get(redirect))
    };
    let outside = serve(async |_| slow(format!("http://{target}/echo"))).await;
    let instance = serve(async |_| slow(format!("http://{outside}/slow"))).await;
    let (http, _running) = client(&[instance]).await?;

    assert!(http.get("http://billing/slow").send().await.unwrap_err().is_timeout());
    Ok(())
}
