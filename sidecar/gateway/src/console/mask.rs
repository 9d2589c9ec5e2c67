//! `POST config/mask`: masks values that the console has not read from the server, such as those of an unsaved edit.

use std::borrow::Cow;

use quorate_recipes::config;
use serde::{Deserialize, Serialize};

use crate::{
    extract::{Caller, Json},
    limits::EDIT_BYTES_MAX,
};

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct MaskRequest {
    settings: Vec<PlainSetting>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct PlainSetting {
    key: String,
    value: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Masked {
    settings: Vec<MaskedValue>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct MaskedValue {
    /// Whether a likely secret is masked.
    masked: bool,
    value: String,
}

pub(super) async fn mask(_: Caller, Json(request): Json<MaskRequest, EDIT_BYTES_MAX>) -> axum::Json<Masked> {
    let mask = |PlainSetting { key, value }: &PlainSetting| {
        let value = config::mask(key, value);
        MaskedValue { masked: matches!(value, Cow::Owned(_)), value: value.into() }
    };
    axum::Json(Masked { settings: request.settings.iter().map(mask).collect() })
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::Api;

    pub(crate) fn describe(api: &mut Api) {
        api.post::<MaskRequest>(
            "/api/v1/config/mask",
            "maskSettings",
            "Mask the likely secrets in the given values, without storing anything",
        )
        .example(json!({ "settings": [{ "key": "db.password", "value": "example" }] }))
        .returns::<Masked>("The values, in the order of the request.");
    }
}
