//! Connects to instances differently than to other hosts, with one reqwest client.
//!
//! A chain of middleware ends in a single client, so a second client for instances would skip the application's
//! middleware. reqwest starts each connection in the task of its request, where a task-local value is visible.

use std::{env, io, time::Duration};

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{ClientBuilder, Proxy, Url};
use tokio::time::timeout;
use tower::util::MapFutureLayer;

use crate::Result;

/// Short, so that a call has time left for another instance.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// Whether the current request is for an instance of a declared service.
    pub(super) static TO_INSTANCE: bool;
}

pub(super) fn configure(builder: ClientBuilder) -> ClientBuilder {
    let matcher = Matcher::from_env();
    // `NO_PROXY` cannot list the changing addresses of instances.
    let proxy = Proxy::custom(move |url| if is_to_instance() { None } else { proxy_for(&matcher, url) });
    builder.proxy(proxy).connector_layer(MapFutureLayer::new(limit_connecting))
}

fn is_to_instance() -> bool {
    TO_INSTANCE.try_get().unwrap_or(false)
}

/// Returns the text of the variable, because the matcher removes the proxy's credentials from its URL.
fn proxy_for(matcher: &Matcher, url: &Url) -> Option<String> {
    matcher.intercept(&url.as_str().parse().ok()?)?;
    let read = |name: &str| env::var(name.to_uppercase()).or_else(|_| env::var(name)).ok();
    let specific = read(&format!("{}_proxy", url.scheme())).filter(|value| !value.is_empty());
    specific.or_else(|| read("all_proxy"))
}

fn limit_connecting<T, F: Future<Output = Result<T>>>(connecting: F) -> impl Future<Output = Result<T>> {
    let limit = if is_to_instance() { CONNECT_TIMEOUT } else { Duration::MAX };
    async move { timeout(limit, connecting).await.map_err(io::Error::from)? }
}
