//! The exceptions with which a private cluster admits visitors other than its members.

use super::tickets::{digest, random_token};
use crate::Cluster;
use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The maximum number of share links and header secrets of one cluster.
pub(crate) const MAX_CREDENTIALS: usize = 32;
/// The maximum length of the name of a share link or a header secret.
pub(crate) const MAX_CREDENTIAL_NAME_CHARS: usize = 63;
/// The maximum number of exempt paths of one cluster.
pub(crate) const MAX_EXEMPT_PATHS: usize = 16;
/// The maximum length of an exempt path.
pub(crate) const MAX_EXEMPT_PATH_BYTES: usize = 256;

const ID_DIGITS: usize = 12;

/// The exceptions of a private cluster. No copy of the cluster inherits them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Rules {
    /// The paths that admit all visitors, together with the paths below them.
    pub exempt_paths: Vec<String>,
    /// Whether LoadBalancer Services get public ports, which admit all clients.
    pub open_load_balancers: bool,
    /// The share links and header secrets.
    pub credentials: Vec<Credential>,
}

/// The way in which a visitor presents a [`Credential`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CredentialKind {
    /// A URL that gives a browser a cookie.
    Link,
    /// The value of [`SECRET_HEADER`](super::SECRET_HEADER).
    Secret,
}

impl CredentialKind {
    /// The start of each token of this kind.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Link => "swl_",
            Self::Secret => "swh_",
        }
    }
}

/// A share link or a header secret, without its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Credential {
    /// A random ID.
    pub id: String,
    /// The way in which it is presented.
    pub kind: CredentialKind,
    /// The owner's label.
    pub name: String,
    /// The SHA-256 of the cluster's UID and the token. It is empty in the output of the gateway's methods.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hash: String,
    /// The time of its creation.
    pub created_at: Timestamp,
    /// The DID of the member who created it, unless the owner did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The end of its validity. A share link always has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// The host name for which a share link was made. The links of release 0.1.5 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

impl Credential {
    /// Returns a new credential of `cluster` without an expiry, and its token.
    pub fn generate(cluster: &Cluster, kind: CredentialKind, name: &str, now: Timestamp) -> (Self, String) {
        let token = format!("{}{}", kind.prefix(), random_token());
        let credential = Self {
            id: random_token()[..ID_DIGITS].to_owned(),
            kind,
            name: name.to_owned(),
            hash: hash_for(cluster, &token),
            created_at: now,
            created_by: None,
            expires_at: None,
            host: None,
        };
        (credential, token)
    }

    /// Whether it has not expired.
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        self.expires_at.is_none_or(|expires_at| now < expires_at)
    }

    /// Whether it opens the routes of `host` that are [private by themselves](super::AUTH_ANNOTATION). Each credential
    /// opens those that are private only because their cluster is.
    pub fn opens_private_routes_of(&self, host: &str) -> bool {
        self.kind == CredentialKind::Secret || self.host.as_deref() == Some(host)
    }
}

/// The UID keeps a token from working in another cluster to which the annotation is copied.
fn hash_for(cluster: &Cluster, token: &str) -> String {
    digest(&format!("{} {token}", cluster.metadata.uid.as_deref().unwrap_or_default()))
}

impl Rules {
    /// Returns the valid credential of this kind that has `token`. These must be the rules of `cluster`.
    pub fn find(&self, cluster: &Cluster, kind: CredentialKind, token: &str, now: Timestamp) -> Option<&Credential> {
        let hash = hash_for(cluster, token);
        let found = self.credentials.iter().find(|credential| credential.kind == kind && credential.hash == hash);
        found.filter(|credential| credential.is_valid_at(now))
    }

    /// Whether a request for `path` needs no credential. `path` must be as the client sent it.
    pub fn is_exempt(&self, path: &str) -> bool {
        let covers_path = |exempt: &String| {
            let rest = path.strip_prefix(exempt.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.exempt_paths.iter().any(covers_path) && is_unambiguous(path)
    }

    /// Returns the first mistake in the rules, with its fix.
    pub fn mistake(&self) -> Option<String> {
        if self.exempt_paths.len() > MAX_EXEMPT_PATHS {
            return Some(format!("a cluster can have at most {MAX_EXEMPT_PATHS} exempt paths; use a common parent"));
        }
        if self.credentials.len() > MAX_CREDENTIALS {
            return Some(format!(
                "a cluster can have at most {MAX_CREDENTIALS} share links and header secrets; revoke one first"
            ));
        }
        let path_mistake = self.exempt_paths.iter().find_map(|path| mistake_in_path(path));
        path_mistake.or_else(|| self.credentials.iter().find_map(mistake_in_credential))
    }
}

/// macOS writes the accents of file names as separate characters.
const COMBINING_ACCENTS: RangeInclusive<char> = '\u{300}'..='\u{36f}';

/// Whether all servers take `path` for the same one. They differ in how often they decode and normalize it, and in their
/// treatment of `;`, of backslashes and of empty segments.
fn is_unambiguous(path: &str) -> bool {
    let Some(segments) = path.strip_prefix('/') else { return false };
    path.is_ascii() && !path.contains("//") && segments.split('/').all(is_name)
}

/// Whether a segment stays one segment, and no reference to a parent, however a server decodes it.
fn is_name(segment: &str) -> bool {
    let Ok(name) = percent_decode_str(segment).decode_utf8() else { return false };
    // Some symbols outside of ASCII are normalized to a dot or a slash, but no letter or accent is.
    let is_allowed = |character: char| {
        character.is_alphabetic()
            || character.is_ascii_digit()
            || COMBINING_ACCENTS.contains(&character)
            || " -._~:@+=,()[]!'&$".contains(character)
    };
    let trimmed = name.trim();
    let is_relative = trimmed == "." || trimmed.starts_with("..");
    // ASP.NET takes such a segment for a session ID, and removes it with its slash.
    let is_session_id = name.starts_with('(');
    name.chars().all(is_allowed) && !is_relative && !is_session_id
}

fn mistake_in_path(path: &str) -> Option<String> {
    if path.len() > MAX_EXEMPT_PATH_BYTES {
        return Some(format!("an exempt path can have at most {MAX_EXEMPT_PATH_BYTES} bytes"));
    }
    if path == "/" {
        return Some("the exempt path / would admit all visitors; make the cluster public instead".to_owned());
    }
    // Clients would send any other character in several encodings.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~:@+=,".contains(&byte);
    if !path.bytes().all(is_plain) || !is_unambiguous(path) {
        return Some(format!(
            "the exempt path {path:?} must start with /, and can have only letters, digits and -._~:@+=, in its \
             segments, as in /webhooks/stripe"
        ));
    }
    None
}

fn mistake_in_credential(credential: &Credential) -> Option<String> {
    let Credential { id, name, .. } = credential;
    if name.trim().is_empty() || name.chars().count() > MAX_CREDENTIAL_NAME_CHARS || name.contains(char::is_control) {
        return Some(format!(
            "the name of a share link or header secret must be one line of 1 to {MAX_CREDENTIAL_NAME_CHARS} characters"
        ));
    }
    // The ID becomes part of a cookie.
    if id.len() != ID_DIGITS || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(format!("the ID of a share link or header secret must have {ID_DIGITS} hexadecimal digits"));
    }
    if credential.kind == CredentialKind::Link && credential.expires_at.is_none() {
        return Some("a share link needs an expiry".to_owned());
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_paths(paths: &[&str]) -> Rules {
        Rules { exempt_paths: paths.iter().map(|path| (*path).to_owned()).collect(), ..Rules::default() }
    }

    #[test]
    fn only_an_unambiguous_path_is_exempt() {
        let rules = with_paths(&["/hooks", "/.well-known/acme-challenge/"]);
        for path in [
            "/hooks",
            "/hooks/",
            "/hooks/stripe/v1.2",
            "/.well-known/acme-challenge/a-b_c",
            "/hooks/annual%20report%20(1).pdf",
            "/hooks/ann%40corp.test",
            "/hooks/%C3%BCber/u%CC%88ber",
            "/hooks/%E5%A0%B1%E5%91%8A",
        ] {
            assert!(rules.is_exempt(path), "{path}");
        }
        for path in [
            "/",
            "/hooksx",
            "/Hooks",
            "//hooks",
            "/%68ooks",
            "/hooks/../admin",
            "/hooks/..;/admin",
            "/hooks/.../admin",
            "/hooks/%2e%2e/admin",
            "/hooks/%252e%252e/admin",
            "/hooks/..%2fadmin",
            "/hooks/..\\admin",
            "/hooks//admin",
            "/hooks;/admin",
            "/hooks/a%2f..%2f..%2fadmin",
            "/hooks/a%5cb",
            "/hooks/a%3bb",
            "/hooks/a%00",
            "/hooks/\u{12e}\u{12e}\u{12f}admin",
            "/hooks/a%2",
            "/hooks/%20../admin",
            "/hooks/%c0%ae%c0%ae/admin",
            "/hooks/%ef%bc%8e%ef%bc%8e/admin",
            "/hooks/(S(a))x",
            "/hooks/\u{ff0e}\u{ff0e}/admin",
        ] {
            assert!(!rules.is_exempt(path), "{path}");
        }
    }

    #[test]
    fn an_invalid_exempt_path_names_its_cause() {
        assert_eq!(with_paths(&["/hooks/", "/a.b"]).mistake(), None);
        let long_path = "/a".repeat(MAX_EXEMPT_PATH_BYTES);
        for (path, expected) in [
            ("/", "make the cluster public"),
            ("", "must start with /"),
            ("//", "must start with /"),
            ("/hooks/*", "only letters"),
            ("/a/../b", "only letters"),
            (long_path.as_str(), "at most 256 bytes"),
        ] {
            assert!(with_paths(&[path]).mistake().unwrap().contains(expected), "{path}");
        }
        assert!(with_paths(&["/a"; MAX_EXEMPT_PATHS + 1]).mistake().unwrap().contains("at most 16"));
    }

    #[test]
    fn a_token_works_only_for_its_cluster_its_kind_and_its_lifetime() {
        let [source, copy] = ["source", "copy"].map(|uid| {
            let mut cluster = Cluster::default();
            cluster.metadata.uid = Some(uid.to_owned());
            cluster
        });
        let time = |seconds| Timestamp::from_second(seconds).unwrap();
        let (mut credential, token) = Credential::generate(&source, CredentialKind::Link, "review", time(0));
        credential.expires_at = Some(time(60));
        let rules = Rules { credentials: vec![credential], ..Rules::default() };
        assert_eq!(rules.mistake(), None);
        assert!(!serde_json::json!(rules).to_string().contains(&token[4..]));
        assert!(rules.find(&source, CredentialKind::Link, &token, time(59)).is_some());
        assert!(rules.find(&source, CredentialKind::Link, &token, time(60)).is_none());
        assert!(rules.find(&source, CredentialKind::Secret, &token, time(0)).is_none());
        assert!(rules.find(&source, CredentialKind::Link, &rules.credentials[0].hash, time(0)).is_none());
        assert!(rules.find(&copy, CredentialKind::Link, &token, time(0)).is_none());
    }
}
