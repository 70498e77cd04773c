//! Finds the account that a request selects. A browser names it in a header or a parameter. A registry client can send
//! only a password, so a bearer token names it in a suffix: a dot, and the DID in base64url.

use super::rights::{Reach, reach};
use crate::registry::presented_token;
use crate::sessions::account_key_in;
use crate::{Error, Result};
use atproto::Did;
use gateway_protocol::selected_account;
use http::request::Parts;

const HEADER: &str = "socialweb-account";
const PARAMETER: &str = "account";

/// Returns the account that a request names, whatever its route.
pub(crate) fn named_by(parts: &Parts) -> Result<Option<Did>> {
    let invalid = || Error::invalid("select an account by its DID, as in did:plc:abc");
    if let Some(token) = presented_token(&parts.headers).filter(|token| account_key_in(token).is_some()) {
        if token.contains('.') {
            return selected_account(&token).map(Some).ok_or_else(invalid);
        }
        if image_registry::api::is_route(parts.uri.path()) {
            return Ok(None);
        }
    }
    if let Some(value) = parts.headers.get(HEADER) {
        return value.to_str().ok().and_then(|text| text.parse().ok()).map(Some).ok_or_else(invalid);
    }
    let parameters: Vec<(String, String)> =
        serde_urlencoded::from_str(parts.uri.query().unwrap_or_default()).unwrap_or_default();
    let parameter = parameters.iter().find(|(name, _)| name == PARAMETER);
    parameter.map(|(_, value)| value.parse().map_err(|_| invalid())).transpose()
}

/// Returns the account on which a request acts, if the request names one.
pub(crate) fn of_request(parts: &Parts) -> Result<Option<Did>> {
    if reach(parts.uri.path()) == Reach::Personal { Ok(None) } else { named_by(parts) }
}
