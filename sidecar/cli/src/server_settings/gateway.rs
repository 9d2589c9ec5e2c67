//! The settings of the gateway.

use quorate_gateway::Settings;

use super::Layer;

/// Fills in the defaults.
pub(super) fn settle(layer: &Layer) -> Settings {
    let mut settings = Settings::default();
    settings.token_file.clone_from(&layer.gateway_token_file);

    settings.registrar.services_dir.clone_from(&layer.services_dir);
    settings.registrar.check_networks = layer.check_networks.iter().flatten().map(|network| network.0).collect();
    settings.registrar.deregister_on_stop = layer.deregister_on_stop.unwrap_or(false);

    settings.dns.addr.clone_from(&layer.dns_addr);
    settings.dns.domain = layer.dns_domain.clone().unwrap_or_default();
    settings.dns.allow = layer.dns_allow.iter().flatten().map(|network| network.0).collect();

    settings
}
