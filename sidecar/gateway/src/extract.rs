//! Extracts the caller, the query and the body of a request. Invalid input is rejected with the name of its field.

use std::{collections::BTreeSet, error::Error as _, time::Duration};

use axum::{
    extract::{FromRequest, FromRequestParts, Request},
    http::{HeaderValue, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Body as _;
use quorate_recipes::internal::{VALUES_MAX, has_too_many_values};
use quorate_sidecar::internal::gateway::{HttpCaller, Principal};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    changes::ChangeLog,
    error::{ApiError, reword_type},
    strict::{Strict, normalize_numbers},
};

const BODY_BYTES_MAX: usize = 64 * 1024;
/// The time that a caller has to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of a rejected body is read before the connection is closed.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
const PAGE_DEFAULT: usize = 1_000;
const PAGE_MAX: usize = 10_000;

/// The authenticated caller of a request. A handler has no other way to get a principal.
#[derive(Clone, Debug)]
pub struct Caller(pub Principal);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let connection = parts.extensions.get::<HttpCaller>().expect("the listener adds the caller to each request");
        let consul_token = || {
            let token = parts.headers.get("x-consul-token").filter(|token| !token.is_empty())?;
            HeaderValue::from_bytes(&[b"Bearer ", token.as_bytes()].concat()).ok()
        };
        let authorization = parts.headers.get(header::AUTHORIZATION).cloned().or_else(consul_token);
        Ok(Self(connection.identify(authorization.as_ref())?))
    }
}

/// The query string of a request. `T` should deny unknown fields.
#[derive(Debug)]
pub struct Query<T>(pub T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = axum::extract::Query::try_from_uri(&parts.uri).map_err(|rejection| {
            let reason = rejection.source().map_or_else(|| rejection.body_text(), ToString::to_string);
            // The reason starts with the parameter, unless that is missing or repeated.
            match reason.split_once(": ") {
                Some((field, reason)) if reason.starts_with("unknown") => ApiError::invalid(field, reason),
                Some((field, reason)) => {
                    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
                    let value = pairs.find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')).unwrap_or_default();
                    ApiError::invalid(field, format!("{value:?} is malformed: {reason}; see /api/v1/openapi.json"))
                }
                None => invalid_within(None, &reason),
            }
        })?;
        Ok(Self(query.0))
    }
}

/// A request body that is a JSON object of at most `BYTES_MAX` bytes. `T` should deny unknown fields.
#[derive(Debug)]
pub struct Json<T, const BYTES_MAX: usize = BODY_BYTES_MAX>(pub T);

impl<T: DeserializeOwned, S: Sync, const BYTES_MAX: usize> FromRequest<S> for Json<T, BYTES_MAX> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        // A web page cannot send this type to another site without a preflight request, which is never granted.
        let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
        if !media_type.trim().eq_ignore_ascii_case("application/json") {
            let found = if media_type.is_empty() { "no type".to_owned() } else { format!("the type {media_type:?}") };
            let message =
                format!("cannot read the request body: it has {found}; send `Content-Type: application/json`");
            return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "not_json", message));
        }
        parse(&body(request, BYTES_MAX).await?).map(Self)
    }
}

/// Reads the body of a request.
///
/// # Errors
/// Fails if the body is longer than `bytes_max`, or does not arrive within ten seconds.
///
/// # Cancel safety
/// Cancel safe.
pub async fn body(request: Request, bytes_max: usize) -> Result<Bytes, ApiError> {
    let mut body = request.into_body();
    let declared_bytes = body.size_hint().exact();
    if body.size_hint().lower() <= bytes_max as u64 {
        match timeout(BODY_TIMEOUT, Limited::new(&mut body, bytes_max).collect()).await {
            Ok(Ok(body)) => return Ok(body.to_bytes()),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {}
            Ok(Err(error)) => {
                return Err(ApiError::bad_request(format!(
                    "failed to read the request body: {error}; retry the request"
                )));
            }
            Err(_) => {
                return Err(ApiError::bad_request(format!(
                    "timed out after {BODY_TIMEOUT:?} reading the request body; check Content-Length and retry"
                )));
            }
        }
    }
    // Many clients read the response only after they have sent everything, and would see a reset connection instead.
    let mut rest = Limited::new(body, DISCARDED_BYTES_MAX);
    let discard = async move { while let Some(Ok(_)) = rest.frame().await {} };
    tokio::spawn(timeout(BODY_TIMEOUT, discard).map(drop).boxed());
    let size = declared_bytes.map_or_else(String::new, |bytes| format!(" of {bytes} bytes"));
    Err(ApiError::too_large(format!(
        "cannot read the request body{size}: it exceeds the limit of {bytes_max} bytes; send less in one request"
    )))
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    // A body can be a file that was saved on Windows, with a byte-order mark.
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    if has_too_many_values(json) {
        return Err(ApiError::too_large(format!(
            "cannot parse the request body: it has more than {VALUES_MAX} JSON values; send less in one request"
        )));
    }
    let mut value: Value = serde_json::from_slice(json)
        .map_err(|error| ApiError::bad_request(format!("cannot parse the request body as JSON: {error}")))?;
    normalize_numbers(&mut value);
    serde_path_to_error::deserialize(Strict(&value)).map_err(|error| {
        let path = error.path().iter().next().map(|_| error.path().to_string());
        invalid_within(path.as_deref(), &error.inner().to_string())
    })
}

/// Serde reports a missing or repeated field at the path of its object.
fn invalid_within(path: Option<&str>, reason: &str) -> ApiError {
    let known = [("missing field `", "it is missing"), ("duplicate field `", "it is repeated")];
    let named = known.into_iter().find_map(|(prefix, reworded)| Some((reason.strip_prefix(prefix)?, reworded)));
    let field: Vec<_> = path.into_iter().chain(named.and_then(|(rest, _)| rest.split('`').next())).collect();
    let reason = format!("{}; see /api/v1/openapi.json", reword_type(reason));
    if field.is_empty() {
        return ApiError::bad_request(reason).without_operation();
    }
    ApiError::invalid(&field.join("."), named.map_or(reason.as_str(), |(_, reworded)| reworded))
}

/// The part of a sorted list that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Page {
    after: Option<String>,
    limit: usize,
}

impl Page {
    /// Creates a page from the query parameters of the same names.
    ///
    /// # Errors
    /// Fails if `limit` is out of range.
    pub fn new(after: Option<String>, limit: Option<usize>) -> Result<Self, ApiError> {
        match limit.unwrap_or(PAGE_DEFAULT) {
            limit @ 1..=PAGE_MAX => Ok(Self { after, limit }),
            limit => Err(ApiError::invalid("limit", format!("expected a number from 1 to {PAGE_MAX}, not {limit}"))),
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the keys that have changed since a cursor, if this is the first page and all of them fit on it.
    pub(crate) fn changes<'a>(&self, log: &'a ChangeLog, since: Option<&str>) -> Option<BTreeSet<&'a str>> {
        log.since(since?).filter(|keys| self.after.is_none() && keys.len() <= self.limit)
    }

    /// Returns this page of `items`, which are sorted by `key`, and the `after` of the next page if there is one.
    pub fn of<T>(&self, items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> &str) -> (Vec<T>, Option<String>) {
        let is_earlier = |item: &T| self.after.as_deref().is_some_and(|after| key(item) <= after);
        let mut rest = items.into_iter().skip_while(is_earlier);
        let page: Vec<_> = rest.by_ref().take(self.limit).collect();
        let next = rest.next().and(page.last()).map(|last| key(last).to_owned());
        (page, next)
    }
}
