//! Identifies the services of a host.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The name is part of the account's, which can have 32 characters.
const MAX_NAME_BYTES: usize = 15;

/// The server that a service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerKind {
    /// The control plane, `serve`.
    Gateway,
    /// The server that rents out this host, `bidder run`.
    Bidder,
    /// The server that keeps the rentals of one account, `requester run`.
    Requester,
}

impl ServerKind {
    /// All kinds.
    pub const ALL: &[Self] = &[Self::Gateway, Self::Bidder, Self::Requester];

    /// The name in commands and paths.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Bidder => "bidder",
            Self::Requester => "requester",
        }
    }

    /// Whether the server starts VMs on this host.
    pub fn runs_vms(self) -> bool {
        self != Self::Requester
    }
}

/// One service of a host, written as `gateway`, `requester`, `bidder` or `bidder@NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServiceId {
    kind: ServerKind,
    name: Option<String>,
}

impl ServiceId {
    /// The server.
    pub fn kind(&self) -> ServerKind {
        self.kind
    }

    /// The name that distinguishes a bidder from the host's other bidders.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the bidder with this name.
    pub fn with_name(&self, name: &str) -> Result<Self> {
        if self.kind != ServerKind::Bidder {
            return Err(Error::Refused(format!("a host has only one {self}; omit the name")));
        }
        if self.name.is_some() {
            return Err(Error::Refused(format!("{self} already has a name; give only one")));
        }
        let is_word =
            |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
        if name.len() > MAX_NAME_BYTES || !name.split('-').all(is_word) {
            return Err(Error::Refused(format!(
                "invalid name {name:?}; use up to {MAX_NAME_BYTES} lower-case letters, digits and single inner hyphens"
            )));
        }
        if name.rsplit('-').next() == Some("vms") {
            return Err(Error::Refused(format!("the name {name:?} is reserved for a unit of VMs; choose another")));
        }
        Ok(Self { kind: self.kind, name: Some(name.to_owned()) })
    }

    /// The form in the names of files, units and accounts, such as `bidder-large`.
    pub(crate) fn label(&self) -> String {
        self.to_string().replace('@', "-")
    }

    pub(crate) fn from_label(label: &str) -> Option<Self> {
        let id: Self = label.replacen('-', "@", 1).parse().ok()?;
        (id.label() == label).then_some(id)
    }

    /// The system account that `service install` creates.
    pub(crate) fn default_user(&self) -> String {
        format!("socialweb-{}", self.label())
    }
}

impl From<ServerKind> for ServiceId {
    fn from(kind: ServerKind) -> Self {
        Self { kind, name: None }
    }
}

impl fmt::Display for ServiceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{}@{name}", self.kind.as_str()),
            None => f.write_str(self.kind.as_str()),
        }
    }
}

impl FromStr for ServiceId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if let Some((kind, name)) = text.split_once('@') {
            return kind.parse::<Self>()?.with_name(name);
        }
        let kind = ServerKind::ALL.iter().copied().find(|kind| kind.as_str() == text);
        kind.map(Self::from).ok_or_else(|| Error::Refused("expected gateway, requester, bidder or bidder@NAME".into()))
    }
}

impl TryFrom<String> for ServiceId {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<ServiceId> for String {
    fn from(id: ServiceId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_label_identifies_its_service() {
        for text in ["gateway", "requester", "bidder", "bidder@a", "bidder@large-2", "bidder@123456789012345"] {
            let id: ServiceId = text.parse().unwrap();
            assert_eq!(ServiceId::from_label(&id.label()).unwrap().to_string(), text);
            assert!(id.default_user().len() <= 32);
        }
    }

    #[test]
    fn names_that_are_unsafe_in_paths_or_units_are_refused() {
        for (text, expected) in [
            ("bidder@", "invalid name"),
            ("bidder@../gateway", "invalid name"),
            ("bidder@a.b", "invalid name"),
            ("bidder@1234567890123456", "invalid name"),
            ("bidder@vms", "reserved"),
            ("bidder@a-vms", "reserved"),
            ("gateway@a", "only one gateway"),
        ] {
            assert!(text.parse::<ServiceId>().unwrap_err().to_string().contains(expected), "{text}");
        }
    }

    #[test]
    fn a_supervisor_gets_the_id_of_its_service_as_a_string() {
        assert_eq!(json!(ServiceId::from(ServerKind::Gateway)), "gateway");
        assert_eq!(json!(ServiceId::from(ServerKind::Bidder)), "bidder");
    }
}
