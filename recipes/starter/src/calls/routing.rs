//! Connects to instances differently than to other hosts, with one reqwest client.
//!
//! A chain of middleware ends in a single client, so a second client for instances would skip the application's
//! middleware. reqwest starts each connection in the task of its request, where a task-local value is visible.

use std::{cell::Cell, env, io, time::Duration};

use axum::http::Extensions;
use futures_util::future::BoxFuture;
use hyper_util::client::proxy::matcher::Matcher;
use quorate_recipes::ServiceView;
use reqwest::{ClientBuilder, Proxy, Request, Response, Url, redirect::Policy};
use reqwest_middleware::{Error, Next};
use tokio::time::timeout;
use tower::util::MapFutureLayer;

use super::default_timeout;
use crate::Result;

/// Short, so that a call has time left for another instance.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// `Some` while the current request is for a declared service.
    pub(super) static CALL: Option<ServiceCall>;
}

#[derive(Clone)]
pub(super) struct ServiceCall {
    view: ServiceView,
    has_default_timeout: bool,
    /// Whether the last redirect has left the host of its instance.
    is_redirected: Cell<bool>,
}

impl ServiceCall {
    pub(super) fn new(view: &ServiceView, has_default_timeout: bool) -> Self {
        Self { view: view.clone(), has_default_timeout, is_redirected: Cell::new(false) }
    }

    /// Returns `false` outside of a call to a service.
    fn check(condition: impl FnOnce(&Self) -> bool) -> bool {
        CALL.try_with(|call| call.as_ref().is_some_and(condition)).unwrap_or(false)
    }

    /// `NO_PROXY` cannot list the changing addresses of instances.
    fn bypasses_proxy(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        !self.is_redirected.get() || self.view.all().iter().any(|instance| instance.address() == Some(host))
    }
}

/// A middleware that gives each attempt its own copy of [`CALL`], so that a redirect affects no retry or hedge.
pub(super) fn scope_attempt<'a>(
    request: Request,
    extensions: &'a mut Extensions,
    next: Next<'a>,
) -> BoxFuture<'a, Result<Response, Error>> {
    if ServiceCall::check(|call| call.has_default_timeout) {
        return Box::pin(CALL.scope(CALL.get(), default_timeout::send(request, extensions, next)));
    }
    Box::pin(CALL.scope(CALL.get(), next.run(request, extensions)))
}

pub(super) fn configure(builder: ClientBuilder) -> ClientBuilder {
    let matcher = Matcher::from_env();
    let proxy = Proxy::custom(move |url| {
        if ServiceCall::check(|call| call.bypasses_proxy(url)) { None } else { proxy_for(&matcher, url) }
    });
    let redirects = Policy::custom(|attempt| {
        let is_other_host = attempt.previous().first().is_some_and(|first| first.host() != attempt.url().host());
        ServiceCall::check(|call| call.is_redirected.replace(is_other_host));
        Policy::default().redirect(attempt)
    });
    builder.proxy(proxy).redirect(redirects).connector_layer(MapFutureLayer::new(limit_connecting))
}

/// Returns the text of the variable, because the matcher removes the proxy's credentials from its URL.
fn proxy_for(matcher: &Matcher, url: &Url) -> Option<String> {
    matcher.intercept(&url.as_str().parse().ok()?)?;
    let read = |name: &str| env::var(name.to_uppercase()).or_else(|_| env::var(name)).ok();
    let specific = read(&format!("{}_proxy", url.scheme())).filter(|value| !value.is_empty());
    specific.or_else(|| read("all_proxy"))
}

fn limit_connecting<T, F: Future<Output = Result<T>>>(connecting: F) -> impl Future<Output = Result<T>> {
    let limit = if ServiceCall::check(|call| !call.is_redirected.get()) { CONNECT_TIMEOUT } else { Duration::MAX };
    async move { timeout(limit, connecting).await.map_err(io::Error::from)? }
}
