//! Decides whether a client or a gateway is too old for the other.
//!
//! A client states its version in `User-Agent`, and a gateway in [`HEADER`]. A difference alone is never an error. A
//! gateway ignores most input fields that it does not know, so a client must [check](GatewayVersion::is_at_least) the
//! version before it relies on a field that was added to an existing method.

use crate::released_messages::is_unknown_to_gateway;
use atproto::xrpc;
use std::cmp::Ordering;
use std::fmt;

pub use crate::released_messages::{NO_SUCH_METHOD, NO_SUCH_PATH};

/// The response header with the version of the replica that served the request.
pub const HEADER: &str = "socialweb-version";
/// The query that succeeds if a gateway has private clusters. An earlier gateway ignores the input fields `access` and
/// `suspendCronJobs`, so a client calls this first. Every token and member may call it, and it reaches the replica that
/// serves the selected account.
pub const PRIVATE_CLUSTERS_QUERY: &str = "getAccessPolicy";
/// The first release with private clusters.
pub const PRIVATE_CLUSTERS: Version = Version::new(0, 1, 5);

/// The oldest client that a gateway serves. Releases up to 0.1.3 all report 0.1.0.
const MIN_CLIENT: Version = Version::new(0, 1, 0);
const LAST_WITHOUT_HEADER: Version = Version::new(0, 1, 3);
/// Both `socialweb` and `socialweb-computer` send it.
const USER_AGENT_PREFIX: &str = "socialweb-computer/";

/// The major, minor and patch number of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version([u32; 3]);

impl Version {
    /// Creates a version from its numbers.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self([major, minor, patch])
    }

    /// Returns the version of this build.
    pub fn current() -> Self {
        Self::parse(env!("CARGO_PKG_VERSION")).expect("cargo requires a semantic version")
    }

    /// Ignores a pre-release or build suffix.
    fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let (major, rest) = numbers.split_once('.')?;
        let (minor, patch) = rest.split_once('.')?;
        Some(Self::new(major.parse().ok()?, minor.parse().ok()?, patch.parse().ok()?))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(formatter, "{major}.{minor}.{patch}")
    }
}

/// The version that a gateway's response states, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GatewayVersion(Option<Version>);

impl GatewayVersion {
    /// Parses the value of [`HEADER`].
    pub fn from_header(value: Option<&str>) -> Self {
        Self(value.and_then(Version::parse))
    }

    /// Returns `None` for a gateway of 0.1.3 or older.
    pub fn stated(self) -> Option<Version> {
        self.0
    }

    /// Whether the gateway has stated this version or a newer one.
    pub fn is_at_least(self, required: Version) -> bool {
        self.0.is_some_and(|version| version >= required)
    }
}

impl fmt::Display for GatewayVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(version) => write!(formatter, "{version}"),
            None => write!(formatter, "{LAST_WITHOUT_HEADER} or older"),
        }
    }
}

/// Returns the message with which the gateway at `origin` refuses a client. It never refuses another program.
pub fn refusal(user_agent: &str, origin: impl FnOnce() -> String) -> Option<String> {
    let client = Version::parse(user_agent.strip_prefix(USER_AGENT_PREFIX)?)?;
    if client >= MIN_CLIENT {
        return None;
    }
    Some(client_too_old(client, Version::current(), &origin()))
}

/// Returns the cause and the fix of an error from the gateway at `origin`, if the cause is a difference of versions.
pub fn explain(error: &xrpc::Error, client: Version, gateway: GatewayVersion, origin: &str) -> Option<String> {
    let is_mismatch = match error {
        xrpc::Error::Status { error: name, message, .. } => is_unknown_to_gateway(name, message),
        // Without the header, the server may not be a gateway at all.
        xrpc::Error::InvalidResponse(_) => gateway.stated().is_some(),
        xrpc::Error::Http(_) => false,
    };
    if !is_mismatch {
        return None;
    }
    let version = gateway.stated().unwrap_or(LAST_WITHOUT_HEADER);
    match version.cmp(&client) {
        Ordering::Less => Some(gateway_too_old(gateway, "this command", client)),
        Ordering::Equal => None,
        Ordering::Greater => Some(client_too_old(client, version, origin)),
    }
}

/// Returns the message for a `feature` that the gateway lacks, and that version `required` has.
pub fn gateway_too_old(gateway: GatewayVersion, feature: &str, required: Version) -> String {
    format!("the gateway ({gateway}) is too old for {feature}; ask its operator to upgrade it to {required}")
}

fn client_too_old(client: Version, gateway: Version, origin: &str) -> String {
    format!("this client ({client}) is too old for the gateway ({gateway}); get a newer one from {origin}/download")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: &str = "https://a.test";

    fn status(name: &str, message: &str) -> xrpc::Error {
        xrpc::Error::Status { status: 400_u16.try_into().unwrap(), error: name.into(), message: message.into() }
    }

    #[test]
    fn only_a_stated_version_meets_a_requirement() {
        let meets = |header| GatewayVersion::from_header(header).is_at_least(Version::new(0, 1, 4));
        for header in ["0.1.4", "0.1.10", "0.2.0-rc.1", "1.0.0+local"] {
            assert!(meets(Some(header)), "{header}");
        }
        for header in ["0.1.3", "", "1.0", "1.0.0.0", "1.0.x", "99999999999.0.0"] {
            assert!(!meets(Some(header)), "{header}");
        }
        assert!(!meets(None));
    }

    #[test]
    fn a_gateway_serves_released_clients_and_other_programs() {
        for user_agent in ["socialweb-computer/0.1.0", "socialweb-computer/9.0.0", "socialweb-computer/", "curl/0.0.1"]
        {
            assert_eq!(refusal(user_agent, || ORIGIN.into()), None, "{user_agent}");
        }
        assert!(refusal("socialweb-computer/0.0.9", || ORIGIN.into()).unwrap().ends_with("https://a.test/download"));
    }

    #[test]
    fn an_unknown_request_is_blamed_on_the_older_side() {
        let explain = |error: &xrpc::Error, header| {
            explain(error, Version::new(0, 1, 5), GatewayVersion::from_header(header), ORIGIN)
        };
        // Released gateways send these texts.
        for error in [
            status("MethodNotImplemented", "the gateway has no such method"),
            status("NotFound", "the gateway has no such path"),
            status("InvalidRequest", "spec.sleep.wakeSchedule is not a setting"),
            status("InvalidRequest", "unknown field `agent`, expected one of `name`, `vmName`"),
        ] {
            assert!(explain(&error, None).unwrap().starts_with("the gateway (0.1.3 or older) is too old"));
            assert!(explain(&error, Some("0.1.4")).unwrap().ends_with("upgrade it to 0.1.5"));
            assert_eq!(explain(&error, Some("0.1.5")), None);
            assert!(explain(&error, Some("0.2.0")).unwrap().starts_with("this client (0.1.5) is too old"));
        }
        let malformed = xrpc::Error::InvalidResponse("getSession".into());
        assert!(explain(&malformed, Some("0.2.0")).unwrap().starts_with("this client"));
        for error in [
            malformed,
            status("MethodNotImplemented", "this gateway has no registry"),
            status("NotFound", "you have no VM named a"),
            status("InvalidRequest", "spec.market.policy: unknown field `a`"),
        ] {
            assert_eq!(explain(&error, None), None, "{error}");
        }
    }
}
