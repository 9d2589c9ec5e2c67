//! Names the instance that a call is for, so that another service at its address can refuse the call.
//!
//! Only an instance that publishes [`SERVICE_KEY`] is named. Any other registration may be an alias of another service.

use http::{HeaderMap, HeaderValue};

use super::outcome::Outcome;
use crate::{
    discovery::{Instance, SERVICE_KEY},
    election::RoleError,
};

/// The header with the URI of the instance and, after a space, the value of its [`SERVICE_KEY`].
pub const RECIPIENT: &str = "quorate-instance";
/// The value of [`RoleError::HEADER`] in the response of another service.
pub const OTHER_SERVICE: &str = "service";
/// The header of an error response after interrupted work, whichever status the handler has chosen.
pub const INTERRUPTED: &str = "quorate-interrupted";

/// Sets the [`RECIPIENT`] header, if the instance asks for it.
pub fn name_recipient(headers: &mut HeaderMap, instance: &Instance) {
    if let Some(service) = instance.metadata(SERVICE_KEY)
        && let Ok(value) = HeaderValue::from_bytes(format!("{} {service}", instance.uri()).as_bytes())
    {
        headers.insert(RECIPIENT, value);
    }
}

/// Returns the outcome that the recipient states. It removes the mark of a refusal, so that a handler which
/// passes this response on does not refuse its own request.
pub(super) fn take_outcome(headers: &mut HeaderMap) -> Option<Outcome> {
    if headers.contains_key(INTERRUPTED) {
        return Some(Outcome::FinalError);
    }
    let reason = headers.remove(RoleError::HEADER)?;
    Some(if reason == OTHER_SERVICE { Outcome::NotConnected } else { Outcome::Misdirected })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipient_is_named_if_its_path_is_not_ascii() {
        let instance = Instance::builder("orders").id("1").address("h").port(1).meta(SERVICE_KEY, "/zürich/orders");
        let mut headers = HeaderMap::new();

        name_recipient(&mut headers, &instance.build().unwrap());

        assert_eq!(headers[RECIPIENT].as_bytes(), "http://h:1 /zürich/orders".as_bytes());
    }
}
