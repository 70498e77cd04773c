//! Private clusters, whose host names admit only members, share links and header secrets.
//!
//! The settings are annotations of the `Cluster`, because earlier releases drop the fields that they do not know. Their
//! keys are outside the prefix that only the operator can write, so the owner of a workspace can set them.

mod routes;
mod rules;
pub mod tickets;
pub(crate) mod validation;

pub use routes::{AUTH_ANNOTATION, AUTH_REQUIRED, requires_auth};
pub use rules::{Credential, CredentialKind, Rules};

use crate::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The `Cluster` annotation with its [`AccessMode`]. A cluster without it is public.
pub const MODE_ANNOTATION: &str = "access.socialweb.computer/mode";
/// The `Cluster` annotation with its [`Rules`], as JSON. The API server adds it to a private cluster.
pub const RULES_ANNOTATION: &str = "access.socialweb.computer/rules";
/// The Workspace annotation that is `true` if the account's new clusters with an expiry are private, as copies are.
pub const PRIVATE_PREVIEWS_ANNOTATION: &str = "socialweb.computer/private-previews";

/// The request header with a header secret or a visit token. The proxy removes it.
pub const SECRET_HEADER: &str = "socialweb-access";
/// The request header in which the proxy gives the application the DID of a member.
pub const USER_HEADER: &str = "socialweb-user";
/// The path of share links on each host name. Its parameters are `token` and, optionally, the `path` to open.
pub const LINK_PATH: &str = "/.well-known/socialweb-computer/share";

/// Selects the visitors that a cluster's host names admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessMode {
    /// All visitors.
    Public,
    /// Members, share links and header secrets.
    Private,
}

impl AccessMode {
    /// The name in the API and the CLI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Private => "private",
        }
    }

    /// Returns the mode of a `Cluster` in JSON form.
    pub fn of_object(cluster: &Value) -> Self {
        Self::of_annotation(cluster["metadata"]["annotations"][MODE_ANNOTATION].as_str())
    }

    /// An unknown value, such as one of a later release, counts as private.
    fn of_annotation(value: Option<&str>) -> Self {
        match value {
            None | Some("public") => Self::Public,
            Some(_) => Self::Private,
        }
    }
}

impl std::str::FromStr for AccessMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "public" => Ok(Self::Public),
            "private" => Ok(Self::Private),
            _ => Err("must be private or public"),
        }
    }
}

impl Cluster {
    /// The mode in [`MODE_ANNOTATION`].
    pub fn access_mode(&self) -> AccessMode {
        AccessMode::of_annotation(self.access_annotation(MODE_ANNOTATION))
    }

    /// Whether the mode is [`AccessMode::Private`].
    pub fn is_private(&self) -> bool {
        self.access_mode() == AccessMode::Private
    }

    /// Sets [`MODE_ANNOTATION`].
    pub fn set_access_mode(&mut self, mode: AccessMode) {
        self.metadata.annotations.get_or_insert_default().insert(MODE_ANNOTATION.to_owned(), mode.as_str().to_owned());
    }

    /// The rules in [`RULES_ANNOTATION`], or `None` if they are damaged or of a later release.
    pub fn access_rules(&self) -> Option<Rules> {
        match self.access_annotation(RULES_ANNOTATION) {
            Some(json) => serde_json::from_str(json).ok(),
            None => Some(Rules::default()),
        }
    }

    /// Whether the cluster's LoadBalancer Services get public ports.
    pub fn has_open_load_balancers(&self) -> bool {
        !self.is_private() || self.access_rules().is_some_and(|rules| rules.open_load_balancers)
    }

    fn access_annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_settings_open_nothing() {
        for (mode, rules, is_private, is_open) in [
            ("public", "damaged", false, true),
            ("private", "{}", true, false),
            ("private", r#"{"openLoadBalancers": true}"#, true, true),
            ("private", r#"{"openLoadBalancers": true, "laterField": 1}"#, true, false),
            ("internal", "{}", true, false),
            ("", "{}", true, false),
        ] {
            let mut cluster = Cluster::default();
            let annotations = [(MODE_ANNOTATION, mode), (RULES_ANNOTATION, rules)];
            cluster.metadata.annotations =
                Some(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
            assert_eq!(cluster.is_private(), is_private, "{mode}");
            assert_eq!(cluster.has_open_load_balancers(), is_open, "{mode} {rules}");
        }
        assert!(!Cluster::default().is_private());
    }
}
