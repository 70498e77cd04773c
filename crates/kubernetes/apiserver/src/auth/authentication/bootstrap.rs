//! Bootstrap tokens, which are backed by Secrets in `kube-system`.

use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
use apimachinery::time::timestamp;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use serde_json::Value;

/// Namespace of the Secrets.
pub(crate) const NAMESPACE: &str = "kube-system";
const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const GROUP: &str = "system:bootstrappers";
/// Maximum length of a group name after the prefix `system:bootstrappers:`.
const MAX_GROUP_LEN: usize = 256;

/// The name of a token's Secret. `None` unless the token has the form `<6 characters>.<16 characters>`.
pub(crate) fn secret_name(token: &str) -> Option<String> {
    let (id, _) = split_token(token)?;
    Some(format!("bootstrap-token-{id}"))
}

fn split_token(token: &str) -> Option<(&str, &str)> {
    let is_lower_alphanumeric =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    token.split_once('.').filter(|(id, secret)| {
        id.len() == 6 && secret.len() == 16 && is_lower_alphanumeric(id) && is_lower_alphanumeric(secret)
    })
}

/// Verifies a token against its Secret and returns its user.
pub(crate) fn verify(token: &str, secret: &Value, now: Timestamp) -> Option<UserInfo> {
    let (id, token_secret) = split_token(token)?;
    if secret["type"] != SECRET_TYPE || !secret["metadata"]["deletionTimestamp"].is_null() {
        return None;
    }
    let data = |key: &str| {
        let bytes = STANDARD.decode(secret["data"][key].as_str().unwrap_or_default()).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default()
    };
    // Compare digests, so that the timing does not reveal the secret.
    let digests_equal =
        |a: &str, b: &str| digest(&SHA256, a.as_bytes()).as_ref() == digest(&SHA256, b.as_bytes()).as_ref();
    let expiration = data("expiration");
    let expired = !expiration.is_empty() && timestamp(&expiration).is_none_or(|expires_at| expires_at <= now);
    if data("token-id") != id
        || !digests_equal(&data("token-secret"), token_secret)
        || expired
        || data("usage-bootstrap-authentication") != "true"
    {
        return None;
    }
    let extra_groups = data("auth-extra-groups");
    let extra_groups: Vec<String> =
        extra_groups.split(',').filter(|group| !group.is_empty()).map(str::to_owned).collect();
    if !extra_groups.iter().all(|group| is_valid_extra_group(group)) {
        return None;
    }
    let mut groups = vec![GROUP.to_owned()];
    groups.extend(extra_groups);
    groups.push(GROUP_AUTHENTICATED.to_owned());
    Some(UserInfo { name: format!("system:bootstrap:{id}"), groups, ..UserInfo::default() })
}

/// Whether a group is allowed in `auth-extra-groups`. It must start with `system:bootstrappers:`.
fn is_valid_extra_group(name: &str) -> bool {
    let Some(rest) = name.strip_prefix(GROUP).and_then(|rest| rest.strip_prefix(':')) else { return false };
    let is_allowed_byte = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b':' | b'-');
    let last = rest.bytes().last();
    rest.len() <= MAX_GROUP_LEN
        && rest.bytes().all(is_allowed_byte)
        && last.is_some_and(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests;
