//! Detects the variables that Kubernetes injects for each Service in the namespace, and Docker for each link. Those of
//! a Service named `orders` look like settings of the application `orders`:
//!
//! ```text
//! ORDERS_SERVICE_HOST=10.0.0.1          ORDERS_PORT_80_TCP=tcp://10.0.0.1:80
//! ORDERS_SERVICE_PORT=80                ORDERS_PORT_80_TCP_PROTO=tcp
//! ORDERS_SERVICE_PORT_HTTP=80           ORDERS_PORT_80_TCP_PORT=80
//! ORDERS_PORT=tcp://10.0.0.1:80         ORDERS_PORT_80_TCP_ADDR=10.0.0.1
//! ```
//!
//! They are recognized by values that are consistent with each other, never by name alone: `ORDERS_PORT=8080` is a
//! setting, even when the others are present.

use std::collections::{BTreeMap, BTreeSet};

/// Where a service listens.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Endpoint<'a> {
    protocol: &'a str,
    host: &'a str,
    port: &'a str,
}

impl<'a> Endpoint<'a> {
    /// `tcp://10.0.0.1:80`.
    fn of(value: &'a str) -> Option<Self> {
        let (protocol, address) = value.split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_known = matches!(protocol, "tcp" | "udp" | "sctp") && port.parse::<u16>().is_ok();
        (is_known && !host.is_empty()).then_some(Self { protocol, host, port })
    }
}

/// The names of the injected variables.
pub(super) fn names(variables: &BTreeMap<String, String>) -> BTreeSet<&str> {
    let value = |name: String| variables.get(&name).map(String::as_str);
    let mut services = BTreeMap::<&str, BTreeSet<Endpoint<'_>>>::new();
    for (name, text) in variables {
        let Some(endpoint) = Endpoint::of(text) else { continue };
        let Endpoint { protocol, host, port } = &endpoint;
        // The value must be confirmed by the variable's own name or by two other variables.
        let of_port = format!("_PORT_{port}_{}", protocol.to_uppercase());
        let service = name.strip_suffix(&of_port).or_else(|| {
            let service = name.strip_suffix("_PORT")?;
            let matches = |what: &str, text: &str| value(format!("{service}_SERVICE_{what}")) == Some(text);
            (matches("HOST", host) && matches("PORT", port)).then_some(service)
        });
        if let Some(service) = service.filter(|service| !service.is_empty()) {
            services.entry(service).or_default().insert(endpoint);
        }
    }

    let is_of = |endpoints: &BTreeSet<Endpoint<'_>>, what: &str, text: &str| {
        endpoints.iter().any(|endpoint| {
            let Endpoint { protocol, host, port } = endpoint;
            let of_port = format!("PORT_{port}_{}", protocol.to_uppercase());
            match what.strip_prefix(&of_port) {
                Some("_PROTO") => text == *protocol,
                Some("_PORT") => text == *port,
                Some("_ADDR") => text == *host,
                Some("") => Endpoint::of(text).as_ref() == Some(endpoint),
                _ if what == "PORT" => Endpoint::of(text).as_ref() == Some(endpoint),
                _ if what == "SERVICE_HOST" => text == *host,
                _ => (what == "SERVICE_PORT" || what.starts_with("SERVICE_PORT_")) && text == *port,
            }
        })
    };
    let is_set_for_a_service = |name: &str, text: &str| {
        let mut splits = name.match_indices('_').map(|(at, _)| (&name[..at], &name[at + 1..]));
        splits.any(|(service, what)| services.get(service).is_some_and(|endpoints| is_of(endpoints, what, text)))
    };
    variables.iter().filter(|(name, text)| is_set_for_a_service(name, text)).map(|(name, _)| &**name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn left(variables: &[(&str, &str)], expected: &[&str]) {
        let variables: BTreeMap<_, _> =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let names = names(&variables);

        let left: Vec<_> = variables.keys().filter(|name| !names.contains(&***name)).collect();
        assert_eq!(left, expected);
    }

    /// What Kubernetes sets for a service with two ports, the first of which has a name.
    const ORDERS: [(&str, &str); 12] = [
        ("ORDERS_SERVICE_HOST", "10.0.0.1"),
        ("ORDERS_SERVICE_PORT", "80"),
        ("ORDERS_SERVICE_PORT_HTTP", "80"),
        ("ORDERS_PORT", "tcp://10.0.0.1:80"),
        ("ORDERS_PORT_80_TCP", "tcp://10.0.0.1:80"),
        ("ORDERS_PORT_80_TCP_PROTO", "tcp"),
        ("ORDERS_PORT_80_TCP_PORT", "80"),
        ("ORDERS_PORT_80_TCP_ADDR", "10.0.0.1"),
        ("ORDERS_PORT_53_UDP", "udp://10.0.0.1:53"),
        ("ORDERS_PORT_53_UDP_PROTO", "udp"),
        ("ORDERS_PORT_53_UDP_PORT", "53"),
        ("ORDERS_PORT_53_UDP_ADDR", "10.0.0.1"),
    ];

    #[test]
    fn kubernetes_service_link_variables_are_recognized() {
        left(&ORDERS, &[]);
        // A service whose name has the same prefix, and a service with an IPv6 address.
        left(
            &ORDERS
                .map(|(name, value)| (Box::leak(name.replace("ORDERS", "ORDERS_DB").into_boxed_str()) as &str, value)),
            &[],
        );
        left(
            &[
                ("A_PORT_1_TCP", "tcp://[fd00::1]:1"),
                ("A_PORT_1_TCP_ADDR", "fd00::1"),
                ("A_SERVICE_HOST", "fd00::1"),
                ("A_PORT", "tcp://[fd00::1]:1"),
            ],
            &[],
        );
    }

    #[test]
    fn variables_set_by_the_user_are_settings() {
        let with = |own: &[(&'static str, &'static str)]| [&ORDERS[..], own].concat();

        // The user overrides a variable that Kubernetes would have set.
        left(&with(&[("ORDERS_PORT", "8080")]), &["ORDERS_PORT"]);
        left(&with(&[("ORDERS_SERVICE_HOST", "payments")]), &["ORDERS_SERVICE_HOST"]);
        left(
            &with(&[("ORDERS_PORT_MAX", "80"), ("ORDERS_SERVICE_NAME", "x")]),
            &["ORDERS_PORT_MAX", "ORDERS_SERVICE_NAME"],
        );
        // A variable that resembles a service link is a setting if the rest of the link is missing.
        left(&[("ORDERS_PORT", "tcp://10.0.0.1:80")], &["ORDERS_PORT"]);
        left(
            &[("ORDERS_SERVICE_HOST", "a"), ("ORDERS_SERVICE_PORT", "80")],
            &["ORDERS_SERVICE_HOST", "ORDERS_SERVICE_PORT"],
        );
        left(&[("DB_URL", "tcp://a:1"), ("DB_PORT", "1")], &["DB_PORT", "DB_URL"]);
    }
}
