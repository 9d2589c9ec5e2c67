//! The settings of the gateway.

use quorate_gateway::Settings;

use super::Layer;

/// Fills in the defaults.
pub(super) fn settle(layer: &Layer) -> Settings {
    let mut settings = Settings::default();
    settings.token_file.clone_from(&layer.gateway_token_file);

    // registrar

    // dns

    settings
}
