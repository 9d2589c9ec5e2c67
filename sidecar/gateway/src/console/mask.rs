//! `POST config/mask`: masks values that the console has not read from the server, such as those of an unsaved edit.

use std::borrow::Cow;

use quorate_recipes::config;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    api::config::EDIT_BYTES_MAX,
    extract::{Caller, Json},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MaskRequest {
    settings: Vec<Setting>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Setting {
    key: String,
    value: String,
}

pub(super) async fn mask(_: Caller, Json(request): Json<MaskRequest, EDIT_BYTES_MAX>) -> axum::Json<Value> {
    let mask = |Setting { key, value }: &Setting| {
        let value = config::mask(key, value);
        json!({ "masked": matches!(value, Cow::Owned(_)), "value": value })
    };
    axum::Json(json!({ "settings": request.settings.iter().map(mask).collect::<Vec<_>>() }))
}
