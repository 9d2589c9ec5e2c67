//! Query parameters and durations in Consul's syntax.

use std::time::Duration;

use axum::{
    extract::{Query, Request},
    http::{HeaderValue, Uri},
};

use super::DATACENTER;
use crate::ApiError;

/// Parameters that restrict a result in ways that Quorate does not support, with a value that restricts nothing.
const SELECTORS: [(&str, &str); 6] = [
    ("filter", ""),
    ("node-meta", ""),
    ("ns", "default"),
    ("partition", "default"),
    ("peer", ""),
    ("sameness-group", ""),
];
const WAIT_DEFAULT: Duration = Duration::from_secs(300);

pub(super) struct Params(Vec<(String, String)>);

/// The parameters that all catalog and health routes have.
pub(super) struct ReadOptions {
    /// The read waits for a greater index. No response has the index 0.
    pub(super) index: u64,
    pub(super) wait: Duration,
    pub(super) is_consistent: bool,
}

impl Params {
    /// Rejects the selectors that are not in `supported`. Like Consul, it ignores unknown parameters.
    pub(super) fn new(uri: &Uri, supported: &[&str]) -> Result<Self, ApiError> {
        let Query(params): Query<Vec<(String, String)>> = Query::try_from_uri(uri).map_err(ApiError::bad_request)?;
        // Clients send parameters even when they are not set.
        for (name, value) in params.iter().filter(|(name, value)| !value.is_empty() && !supported.contains(&&**name)) {
            if SELECTORS.iter().any(|(selector, neutral)| selector == name && neutral != value) {
                return Err(ApiError::invalid(name, "Quorate does not support this parameter; remove it"));
            }
        }
        Ok(Self(params))
    }

    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// A parameter without a value is true.
    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let parse = |value: &str| match &*value.to_ascii_lowercase() {
            "" | "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => Err(ApiError::invalid(name, format!("expected true or false, not {value:?}"))),
        };
        self.all(name).next().map(parse).transpose()
    }

    pub(super) fn read_options(&self) -> Result<ReadOptions, ApiError> {
        let value = |name| self.all(name).find(|value| !value.is_empty());
        if let Some(other) = value("dc").filter(|dc| *dc != DATACENTER) {
            return Err(ApiError::invalid("dc", format!("there is no datacenter {other:?}; use {DATACENTER}")));
        }
        let index = value("index").map_or(Ok(0), |text| {
            text.parse().map_err(|_| ApiError::invalid("index", format!("expected an unsigned integer, not {text:?}")))
        })?;
        let wait = value("wait").map(|wait| duration("wait", wait)).transpose()?;
        let wait = wait.filter(|wait| !wait.is_zero()).unwrap_or(WAIT_DEFAULT);
        Ok(ReadOptions { index, wait, is_consistent: self.all("consistent").next().is_some() })
    }
}

/// Parses a duration in Go's syntax, such as `1m30s` or `0.5s`.
///
/// `humantime` differs from Go: it reads `5M` as months, and rejects `.5s` and fractions of a nanosecond, which clients
/// send when they format a float.
pub(super) fn duration(field: &str, text: &str) -> Result<Duration, ApiError> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let parse = || {
        let mut rest = text;
        let mut seconds = 0.0;
        while !rest.is_empty() && text != "0" {
            let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
            let unit;
            (unit, rest) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
            let units =
                [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
            seconds += number.parse::<f64>().ok()? * units.iter().find(|(name, _)| *name == unit)?.1;
        }
        Duration::try_from_secs_f64(seconds).ok()
    };
    parse().ok_or_else(|| ApiError::invalid(field, format!("expected a duration such as 30s or 1m30s, not {text:?}")))
}

/// Older clients, including Spring's, send their token as a query parameter.
pub(super) async fn move_token_to_header(mut request: Request) -> Request {
    if request.uri().query().is_some_and(|query| query.contains("token="))
        && let Ok(Query(params)) = Query::try_from_uri(request.uri())
        && let Some(Ok(token)) = Params(params).all("token").next().map(HeaderValue::from_str)
    {
        request.headers_mut().entry("x-consul-token").or_insert(token);
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, millis) in [("0", 0), ("250ms", 250), ("1.5s", 1500), ("1h2m3s", 3_723_000), ("120000ms", 120_000)] {
            assert_eq!(duration("wait", text).unwrap().as_millis(), millis, "{text}");
        }
        for (text, millis) in [(".5s", 500), ("1.s", 1000), ("0.3333333333333333s", 333)] {
            assert_eq!(duration("wait", text).unwrap().as_millis(), millis, "{text}");
        }
        for text in ["5", "s", "-1s", "1d", "5M", "1.2.3s", "1s ", "99999999999999999999999h"] {
            assert!(duration("wait", text).is_err(), "{text}");
        }
    }
}
