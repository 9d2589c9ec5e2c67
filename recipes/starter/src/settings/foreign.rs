//! Finds ignored settings that separate a Java service from other environments, or keep callers away from it.

use quorate_recipes::Config;

use super::value::read;

/// Each of the starter's keys, with the keys of other registries that it replaces and their defaults.
const REPLACEMENTS: &[(&str, &[(&str, &str)])] = &[
    (
        "quorate.namespace",
        &[
            ("spring.cloud.nacos.discovery.namespace", "public"),
            ("spring.cloud.nacos.discovery.group", "DEFAULT_GROUP"),
            ("spring.cloud.nacos.config.namespace", "public"),
            ("spring.cloud.nacos.config.group", "DEFAULT_GROUP"),
        ],
    ),
    (
        "spring.cloud.zookeeper.config.root",
        &[("spring.cloud.consul.config.prefix", "config"), ("spring.cloud.consul.config.prefixes", "config")],
    ),
    (
        "spring.cloud.zookeeper.discovery.register",
        &[
            ("eureka.client.enabled", "true"),
            ("eureka.client.register-with-eureka", "true"),
            ("spring.cloud.consul.enabled", "true"),
            ("spring.cloud.consul.discovery.enabled", "true"),
            ("spring.cloud.consul.discovery.register", "true"),
            ("spring.cloud.nacos.discovery.enabled", "true"),
            ("spring.cloud.nacos.discovery.register-enabled", "true"),
        ],
    ),
    (
        "spring.cloud.zookeeper.discovery.initial-status",
        &[("eureka.instance.initial-status", "UP"), ("spring.cloud.nacos.discovery.instance-enabled", "true")],
    ),
];

/// Warns of each such setting, unless its replacement is set.
pub(super) fn warn(local: &Config) {
    // A value that cannot be read must not fail the start, because the starter does not use it.
    let text = |key: &str| Some(read::<Vec<String>>(local, key).ok()??.join(","));
    let address = text("spring.cloud.zookeeper.connect-string").unwrap_or_default();
    if let Some((_, chroot)) = address.trim_end_matches('/').split_once('/')
        && text("quorate.namespace").is_none_or(|namespace| namespace.trim_matches('/') != chroot)
    {
        tracing::warn!(
            "ignoring the chroot in spring.cloud.zookeeper.connect-string; set quorate.namespace to /{chroot}"
        );
    }
    for (replacement, keys) in REPLACEMENTS.iter().filter(|(replacement, _)| text(replacement).is_none()) {
        for (key, default) in *keys {
            if text(key).is_some_and(|value| !value.eq_ignore_ascii_case(default)) {
                tracing::warn!(key, "ignoring a setting of another registry; set {replacement}");
            }
        }
    }
}
