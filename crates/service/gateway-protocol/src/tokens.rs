//! The format of a gateway's tokens: `<prefix><account key>_<random>`. An optional suffix selects an account: a dot,
//! and its DID in base64url.

use atproto::Did;
use data_encoding::BASE64URL_NOPAD;

/// The prefix of a session's token.
pub const SESSION_PREFIX: &str = "swc_";
/// The prefix of a token that only the registry accepts.
pub const REGISTRY_PREFIX: &str = "swr_";
/// The prefix of a token with limited permissions.
pub const API_PREFIX: &str = "swt_";
/// The length of an account key, before it is encoded in hexadecimal.
pub const ACCOUNT_KEY_BYTES: usize = 16;

/// The start of the URL fragment in which a gateway without HTTPS gives the console its session key. A semicolon and the
/// page's own fragment follow the key.
pub const SESSION_KEY_FRAGMENT: &str = "session-key=";

/// The start of the name below `localhost` at which a gateway on 127.0.0.1 serves the operator's console.
pub const OPERATOR_HOST_PREFIX: &str = "console-";

/// The start of the repositories of `cluster load`. A token with the action `test` may push only to these.
pub const LOADED_IMAGE_PREFIX: &str = "socialweb-test/";

/// Returns the tag of an image that is loaded into `cluster`. `id` tells the images of one repository apart.
pub fn loaded_image_tag(cluster: &str, id: &str) -> String {
    format!("{cluster}.{id}")
}

/// Returns the cluster in a [`loaded_image_tag`].
pub fn cluster_of_loaded_image(tag: &str) -> Option<&str> {
    tag.split_once('.').map(|(cluster, _)| cluster)
}

/// Returns the session key in the URL at which a sign-in ends. The cookie followed by the key is the session's token.
pub fn session_key_in(url: &str) -> Option<&str> {
    let (_, fragment) = url.split_once('#')?;
    Some(fragment.strip_prefix(SESSION_KEY_FRAGMENT)?.split_once(';')?.0)
}

/// Returns the token of a session with which its user acts as a member of `owner` or, for `None`, in their own account.
pub fn select_account(token: &str, owner: Option<&Did>) -> String {
    let token = without_selection(token);
    match owner {
        Some(owner) => format!("{token}.{}", BASE64URL_NOPAD.encode(owner.as_str().as_bytes())),
        None => token.to_owned(),
    }
}

/// Returns the account that the suffix of a token names.
pub fn selected_account(token: &str) -> Option<Did> {
    account_key_in(token)?;
    let (_, encoded) = token.split_once('.')?;
    String::from_utf8(BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?).ok()?.parse().ok()
}

/// Removes the suffix that selects an account.
pub fn without_selection(token: &str) -> &str {
    token.split('.').next().unwrap_or_default()
}

/// Returns the account that a token claims to belong to, or `None` if `token` is not from `createToken` or
/// `exchangeOidcToken`.
pub fn token_account(token: &str) -> Option<Did> {
    if token.starts_with(API_PREFIX) { selected_account(token) } else { None }
}

/// Returns the account key in a token of any kind, which need not be valid.
pub fn account_key_in(token: &str) -> Option<&str> {
    [SESSION_PREFIX, REGISTRY_PREFIX, API_PREFIX].into_iter().find_map(|prefix| account_key_after(prefix, token))
}

/// Returns the account key in a token that starts with `token_prefix`.
pub fn account_key_after<'a>(token_prefix: &str, token: &'a str) -> Option<&'a str> {
    let key = token.strip_prefix(token_prefix)?.get(..2 * ACCOUNT_KEY_BYTES)?;
    let is_hexadecimal = key.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hexadecimal { Some(key) } else { None }
}
