//! One reqwest middleware for any number of services.

use std::collections::BTreeMap;

use async_trait::async_trait;
use http::Extensions;
use reqwest::{Request, Response, Url};
use reqwest_middleware::{Middleware, Next, Result};

use super::{Http, service_of};

/// A reqwest middleware that passes each request to the [`Http`] balancer of the service that its URL names.
///
/// Requests to other hosts pass through unchanged. Names ignore case, and the last balancer with a name is used.
///
/// ```
/// # async fn example(discovery: quorate_recipes::Discovery) -> anyhow::Result<()> {
/// use futures_util::future::try_join_all;
/// use quorate_recipes::{calls::HttpServices, discovery::LeastBusy};
///
/// let views = try_join_all(["orders", "stock"].map(|name| discovery.service(name).watch())).await?;
/// let services: HttpServices = views.iter().map(|view| view.balancer(LeastBusy::default()).http()).collect();
/// let client = reqwest_middleware::ClientBuilder::new(reqwest::Client::new()).with(services).build();
///
/// client.get("http://stock/items/42").send().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct HttpServices(BTreeMap<String, Http>);

/// Returns the balancer that handles a URL.
pub fn balancer_for<'a>(services: &'a HttpServices, url: &Url) -> Option<&'a Http> {
    services.0.get(service_of(url)?)
}

impl FromIterator<Http> for HttpServices {
    fn from_iter<I: IntoIterator<Item = Http>>(balancers: I) -> Self {
        Self(balancers.into_iter().map(|http| (http.view().service().to_ascii_lowercase(), http)).collect())
    }
}

#[async_trait]
impl Middleware for HttpServices {
    async fn handle(&self, request: Request, extensions: &mut Extensions, next: Next<'_>) -> Result<Response> {
        match balancer_for(self, request.url()) {
            Some(http) => http.handle(request, extensions, next).await,
            None => next.run(request, extensions).await,
        }
    }
}
