//! The HTTP API for services, locks and settings, built on the SDK and the recipes.
