//! Follows a redirect to another server without the caller's credentials.
//!
//! reqwest would keep every header except `Authorization` and cookies, and add the previous URL as `Referer`. So it stops
//! at such a redirect, and a new request follows it. That request skips the application's middleware, which could add
//! the credentials again.

use std::{cell::RefCell, time::Duration};

use axum::http::{Extensions, HeaderName, Method, StatusCode, header};
use futures_util::{TryFutureExt, future::BoxFuture};
use reqwest::{
    Client, Request, Response, Url,
    redirect::{Attempt, Policy},
};
use reqwest_middleware::{Error, Next, Result};
use tokio::time::Instant;

use super::{
    default_timeout::{self, TIMEOUT_DEFAULT},
    routing::{CALL, ServiceCall},
};

const REDIRECTS_MAX: usize = 10;
/// These select a representation, and identify no caller.
const KEPT_HEADERS: [HeaderName; 12] = [
    header::ACCEPT,
    header::ACCEPT_CHARSET,
    header::ACCEPT_ENCODING,
    header::ACCEPT_LANGUAGE,
    header::CACHE_CONTROL,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::RANGE,
    header::USER_AGENT,
];

tokio::task_local! {
    /// Where [`policy`] reports to [`observe`].
    static CHAIN: RefCell<Chain>;
}

#[derive(Debug, thiserror::Error)]
enum RedirectError {
    #[error(
        "cannot follow the redirect to {origin}: the body is a stream, which cannot be sent again; send the request to \
         the redirect's target directly, or pass the body as bytes"
    )]
    Stream { origin: String },
    #[error("too many redirects between servers; check them for a loop")]
    TooMany,
}

/// The redirects of one request. It is an extension of the response at which [`policy`] has stopped.
#[derive(Clone, Default)]
struct Chain {
    /// Each can change the method.
    statuses: Vec<StatusCode>,
    /// The target of the last one, if that was not followed.
    pending: Option<Url>,
}

impl Chain {
    fn record(&mut self, attempt: &Attempt<'_>, is_followed: bool) {
        // The application's middleware can send the request several times.
        self.statuses.truncate(attempt.previous().len().saturating_sub(1));
        self.statuses.push(attempt.status());
        self.pending = (!is_followed).then(|| attempt.url().clone());
    }
}

/// Lets reqwest follow only the redirects that may keep their headers.
pub(crate) fn policy() -> Policy {
    Policy::custom(|attempt| {
        let call = CALL.try_with(Clone::clone).ok().flatten();
        let is_followed =
            attempt.previous().last().is_some_and(|from| is_same_recipient(from, attempt.url(), call.as_ref()));
        // The exporter has no chain, because it follows no other redirect.
        _ = CHAIN.try_with(|chain| chain.borrow_mut().record(&attempt, is_followed));
        if is_followed { Policy::default().redirect(attempt) } else { attempt.stop() }
    })
}

/// Whether `to` is the same server as `from`, HTTPS on its host, or another instance of the called service.
fn is_same_recipient(from: &Url, to: &Url, call: Option<&ServiceCall>) -> bool {
    match (from.scheme(), to.scheme()) {
        ("https", "http") => false,
        ("http", "https") if from.host() == to.host() => true,
        _ => from.origin() == to.origin() || call.is_some_and(|call| call.has_instance_at(to)),
    }
}

/// A middleware that marks the response of an attempt if its redirect remains to be followed.
pub(super) fn observe_attempt<'a>(
    request: Request,
    extensions: &'a mut Extensions,
    next: Next<'a>,
) -> BoxFuture<'a, Result<Response>> {
    Box::pin(observe(next.run(request, extensions)))
}

async fn observe(send: impl Future<Output = Result<Response>>) -> Result<Response> {
    let send = async {
        let mut response = send.await?;
        let chain = CHAIN.with(RefCell::take);
        // The application's middleware can replace the response.
        if chain.pending.is_some() && chain.statuses.last() == Some(&response.status()) {
            response.extensions_mut().insert(chain);
        }
        Ok(response)
    };
    CHAIN.scope(RefCell::default(), send).await
}

/// The parts of a request that another server may receive.
pub(super) struct Redirectable {
    request: Request,
    /// Whether `request` lacks its body, which is a stream.
    is_streamed: bool,
    /// `None` if only each attempt is limited.
    timeout: Option<Duration>,
    started: Instant,
}

impl Redirectable {
    pub(super) fn of(original: &Request) -> Self {
        let mut request = Request::new(original.method().clone(), original.url().clone());
        let kept = original.headers().iter().filter(|(name, _)| KEPT_HEADERS.contains(name) || describes_body(name));
        request.headers_mut().extend(kept.map(|(name, value)| (name.clone(), value.clone())));
        // Only a whole request can be cloned. The bytes of its body are shared.
        *request.body_mut() = original.body().and_then(|_| original.try_clone()?.body_mut().take());
        Self {
            is_streamed: original.body().is_some() && request.body().is_none(),
            request,
            timeout: original.timeout().copied(),
            started: Instant::now(),
        }
    }

    /// Follows the redirects at which [`policy`] has stopped. Returning one would pass for a success in `error_for_status`.
    pub(super) async fn follow(
        mut self,
        client: &Client,
        mut response: Response,
        mut call: Option<ServiceCall>,
    ) -> Result<Response> {
        let has_default_timeout = call.as_ref().is_some_and(|call| call.has_default_timeout);
        let timeout = if has_default_timeout { self.timeout } else { self.timeout.or(Some(TIMEOUT_DEFAULT)) };
        for _ in 0..=REDIRECTS_MAX {
            let Some(Chain { statuses, pending: Some(location) }) = response.extensions_mut().remove() else {
                return self.check_body_was_sent(&response).map(|()| response).map_err(Error::middleware);
            };
            // Another port of an instance's host bypasses the proxy too.
            call = call.filter(|_| location.host() == response.url().host());
            let mut request = self.redirect(&statuses, location).map_err(Error::middleware)?;
            *request.timeout_mut() = timeout.map(|timeout| timeout.saturating_sub(self.started.elapsed()));
            drop(response);
            let execute = |request| observe(client.execute(request).map_err(Error::from));
            let send = async {
                if has_default_timeout { default_timeout::send(request, execute).await } else { execute(request).await }
            };
            // Boxed, because few calls need this large future.
            response = CALL.scope(call.clone(), Box::pin(send)).await?;
        }
        Err(Error::middleware(RedirectError::TooMany))
    }

    /// reqwest returns a redirect that needs a streamed body again, without consulting [`policy`].
    fn check_body_was_sent(&self, response: &Response) -> std::result::Result<(), RedirectError> {
        let is_unfollowed = self.is_streamed && matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
        let location = || response.url().join(response.headers().get(header::LOCATION)?.to_str().ok()?).ok();
        match is_unfollowed.then(location).flatten() {
            Some(location) => Err(RedirectError::Stream { origin: location.origin().ascii_serialization() }),
            None => Ok(()),
        }
    }

    /// Derives the next request as reqwest would. See RFC 9110, section 15.4.
    fn redirect(&mut self, statuses: &[StatusCode], location: Url) -> std::result::Result<Request, RedirectError> {
        for status in statuses {
            match (self.request.method(), status.as_u16()) {
                (&Method::HEAD, 303) => self.read_with(Method::HEAD),
                (_, 303) | (&Method::POST, 301 | 302) => self.read_with(Method::GET),
                _ => {}
            }
        }
        let Some(mut request) = self.request.try_clone().filter(|_| !self.is_streamed) else {
            return Err(RedirectError::Stream { origin: location.origin().ascii_serialization() });
        };
        *request.url_mut() = location;
        Ok(request)
    }

    fn read_with(&mut self, method: Method) {
        *self.request.method_mut() = method;
        *self.request.body_mut() = None;
        self.is_streamed = false;
        let kept = self.request.headers().iter().filter(|(name, _)| !describes_body(name));
        *self.request.headers_mut() = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    }
}

fn describes_body(name: &HeaderName) -> bool {
    name.as_str().starts_with("content-")
}
