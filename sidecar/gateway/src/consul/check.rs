//! Translates Consul's checks into the registrar's.

use axum::http::Uri;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::percent_decode_str;

use super::fields::Fields;
use crate::{
    ApiError,
    checks::{CheckDefinition, CheckStatus, ConsulOptions, Target, escape_url},
};

/// What a check sends unless its definition sets these headers.
const HEADERS: [(&str, &str); 2] = [("User-Agent", "Consul Health Check"), ("Accept", "text/plain, text/*, */*")];
/// Probes never verify certificates or keep a response, and only script checks have a shell.
const WITHOUT_EFFECT: [&str; 5] = ["TLSSkipVerify", "OutputMaxSize", "Shell", "Token", "ServiceID"];

/// Parses a check that is not part of a service. Also returns the id of its service.
pub(super) fn parse_separate(mut fields: Fields) -> Result<(String, CheckDefinition), ApiError> {
    let no_service = "it is missing, and checks of a whole node are not supported; set it";
    let service = fields.take("ServiceID")?.ok_or_else(|| fields.invalid("ServiceID", no_service))?;
    let name: String = fields.require("Name")?;
    let mut check = parse(fields, name.clone())?;
    check.consul.get_or_insert_default().name = Some(name);
    Ok((service, check))
}

pub(super) fn parse(mut fields: Fields, default_id: String) -> Result<CheckDefinition, ApiError> {
    let mut options = ConsulOptions {
        name: fields.take("Name")?,
        notes: fields.take("Notes")?.unwrap_or_default(),
        status: fields.take("Status")?.unwrap_or(CheckStatus::Critical),
        ..ConsulOptions::default()
    };
    let mut check = CheckDefinition {
        id: Some(fields.take("CheckID")?.or(fields.take("ID")?).unwrap_or(default_id)),
        remove_after_ms: fields.millis("DeregisterCriticalServiceAfter")?,
        ttl_ms: fields.millis("TTL")?,
        ..CheckDefinition::default()
    };
    if check.ttl_ms.is_none() {
        parse_probe(&mut fields, &mut check, &mut options)?;
    }
    // Consul ignores the options of other types.
    fields.ignore(&["Timeout", "SuccessBeforePassing", "FailuresBeforeCritical", "FailuresBeforeWarning"]);
    fields.ignore(&["Method", "Header", "Body", "DisableRedirects", "TLSServerName", "GRPCUseTLS", "TCPUseTLS"]);
    fields.ignore(&WITHOUT_EFFECT);
    fields.finish()?;
    if check.ttl_ms.is_none() && check.host.is_none() {
        return Err(fields.invalid("", "it has no type; set HTTP, TCP, GRPC or a TTL of at least 1ms"));
    }
    Ok(CheckDefinition { consul: Some(options.into()), ..check })
}

fn parse_probe(fields: &mut Fields, check: &mut CheckDefinition, options: &mut ConsulOptions) -> Result<(), ApiError> {
    check.interval_ms = fields.millis("Interval")?;
    check.timeout_ms = fields.millis("Timeout")?;
    check.rise = fields.take("SuccessBeforePassing")?;
    check.fall = fields.take("FailuresBeforeCritical")?;
    options.warn_after = fields.take("FailuresBeforeWarning")?;
    options.server_name = fields.take("TLSServerName")?;
    let http = fields.take::<String>("HTTP")?;
    let tcp = fields.take::<String>("TCP")?;
    let grpc = fields.take::<String>("GRPC")?;
    if let Some(url) = http {
        let uri = set_target(check, fields, "HTTP", &url)?;
        check.http = Some(uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path())));
        parse_request(fields, &uri, options)?;
    } else if let Some(address) = tcp {
        set_target(check, fields, "TCP", &address)?;
        check.tcp = Some(true);
        check.tls = Some(fields.take("TCPUseTLS")?.unwrap_or(false));
    } else if let Some(target) = grpc {
        check.grpc = Some(set_target(check, fields, "GRPC", &target)?.path()[1..].to_owned());
        check.tls = Some(fields.take("GRPCUseTLS")?.unwrap_or(false));
    }
    Ok(())
}

fn parse_request(fields: &mut Fields, uri: &Uri, options: &mut ConsulOptions) -> Result<(), ApiError> {
    options.method = fields.take("Method")?;
    options.body = fields.take("Body")?.unwrap_or_default();
    options.disable_redirects = fields.take("DisableRedirects")?.unwrap_or(false);
    // The error of the parser would quote a value, which may be a credential.
    let invalid = r#"expected a list of strings for each name, such as {"Accept": ["text/plain"]}"#;
    options.headers = fields.take("Header").map_err(|_| fields.invalid("Header", invalid))?.unwrap_or_default();
    let user = uri.authority().and_then(|authority| Some(authority.as_str().rsplit_once('@')?.0));
    let basic = user.map(|user| {
        let separator = if user.contains(':') { "" } else { ":" };
        let credentials: Vec<u8> = percent_decode_str(&format!("{user}{separator}")).collect();
        format!("Basic {}", BASE64_STANDARD.encode(credentials))
    });
    for (name, value) in HEADERS.into_iter().chain(basic.as_deref().map(|basic| ("Authorization", basic))) {
        if !options.headers.keys().any(|own| own.eq_ignore_ascii_case(name)) {
            options.headers.insert(name.into(), vec![value.into()]);
        }
    }
    Ok(())
}

/// Sets the host, port and scheme of a check from the URL or the address in `field`.
fn set_target(check: &mut CheckDefinition, fields: &Fields, field: &str, given: &str) -> Result<Uri, ApiError> {
    let is_url = field == "HTTP";
    let invalid = || {
        let expected = if is_url { "an http or https URL with a valid host and port" } else { "a host and port" };
        // A user or a query may contain a secret.
        let shown = match given.split('?').next().unwrap_or_default() {
            _ if given.contains('@') => "this one, which is not shown because it may contain a password".to_owned(),
            shown => format!("{shown:?}"),
        };
        fields.invalid(field, format!("expected {expected}, not {shown}"))
    };
    let (scheme, rest) = if is_url { given.split_once("://").ok_or_else(invalid)? } else { ("http", given) };
    // Consul connects to its own host if the host is empty or unspecified.
    let host = if rest.starts_with(':') { "127.0.0.1" } else { "" };
    let rest = if is_url { escape_url(rest.as_bytes()) } else { rest.to_owned() };
    let uri: Uri = format!("{scheme}://{host}{rest}").parse().map_err(|_| invalid())?;
    let target = Target::of_url(&uri).filter(|_| is_url || uri.port().is_some()).ok_or_else(invalid)?;
    let host = match &*target.host {
        "0.0.0.0" => "127.0.0.1",
        "::" => "::1",
        host => host,
    };
    check.host = Some(host.to_owned());
    check.port = Some(target.port);
    check.tls = Some(target.tls);
    Ok(uri)
}
