//! Decides whether a client or a server is too old for the other.
//!
//! A client states its version in `User-Agent`, and a gateway in [`HEADER`]. A difference alone is never an error.

use crate::wire_messages::is_unknown_to_gateway;
use atproto::xrpc;
use std::cmp::Ordering;
use std::fmt;

/// The response header with the version of the replica that served the request.
pub const HEADER: &str = "socialweb-version";
/// The query with which a client learns a gateway's version before it writes. Every token and member may call it, and
/// it reaches the replica that serves the selected account.
pub const PROBE_QUERY: &str = "getAccessPolicy";

/// The version of the oldest client that a gateway serves, and of the oldest server for the `admin` commands.
const OLDEST_SUPPORTED: Version = Version([0, 1, 4]);
/// The version of the oldest gateway that the client uses. A gateway ignores unknown input fields, so an older one would
/// omit protections, or act on other clusters than the selected ones.
const OLDEST_GATEWAY: Version = Version([0, 2, 0]);
/// Both `socialweb` and `socialweb-computer` send it.
const USER_AGENT_PREFIX: &str = "socialweb-computer/";

/// The major, minor and patch number of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version([u32; 3]);

impl Version {
    /// Returns the version of this build.
    pub fn current() -> Self {
        Self::parse(env!("CARGO_PKG_VERSION")).expect("cargo requires a semantic version")
    }

    /// Parses a semantic version, and ignores its pre-release or build suffix.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let (major, rest) = numbers.split_once('.')?;
        let (minor, patch) = rest.split_once('.')?;
        Some(Self([major.parse().ok()?, minor.parse().ok()?, patch.parse().ok()?]))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(formatter, "{major}.{minor}.{patch}")
    }
}

/// Whether only a probe can show that the `admin` commands support a server which states this version. Two releases
/// report 0.1.4, and the first has no private clusters.
pub fn needs_probe(stated: Option<Version>) -> bool {
    stated.is_none_or(|version| version <= OLDEST_SUPPORTED)
}

/// Whether the client may use a gateway that states this version.
pub fn is_supported_gateway(stated: Option<Version>) -> bool {
    stated.is_some_and(|version| version >= OLDEST_GATEWAY)
}

/// Returns the message for a gateway or a local server that is too old for this client.
pub fn server_too_old(client: Version) -> String {
    format!("the server is too old for this client ({client}); ask its operator to upgrade and restart it")
}

/// Returns the message with which the gateway at `origin` refuses a client. It never refuses another program.
pub fn refusal(user_agent: &str, origin: impl FnOnce() -> String) -> Option<String> {
    let client = Version::parse(user_agent.strip_prefix(USER_AGENT_PREFIX)?)?;
    if client >= OLDEST_SUPPORTED {
        return None;
    }
    Some(client_too_old(client, Version::current(), &origin()))
}

/// Returns the cause and the fix of an error from the gateway at `origin`, if the cause is a difference of versions.
pub fn explain(error: &xrpc::Error, client: Version, gateway: Version, origin: &str) -> Option<String> {
    let is_mismatch = match error {
        xrpc::Error::Status { error: name, message, .. } => is_unknown_to_gateway(name, message),
        xrpc::Error::InvalidResponse(_) => true,
        xrpc::Error::Http(_) => false,
    };
    if !is_mismatch {
        return None;
    }
    match gateway.cmp(&client) {
        Ordering::Less => Some(format!(
            "the gateway ({gateway}) is too old for this command; ask its operator to upgrade it to {client}"
        )),
        Ordering::Equal => None,
        Ordering::Greater => Some(client_too_old(client, gateway, origin)),
    }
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
    fn only_a_later_version_needs_no_probe() {
        for stated in ["0.1.10", "0.2.0-rc.1", "1.0.0+local"] {
            assert!(!needs_probe(Version::parse(stated)), "{stated}");
        }
        for stated in ["0.1.4", "0.1.3", "", "1.0", "1.0.0.0", "1.0.x", "99999999999.0.0"] {
            assert!(needs_probe(Version::parse(stated)), "{stated}");
        }
    }

    #[test]
    fn the_client_supports_its_own_gateway_and_none_before_0_2() {
        assert!(is_supported_gateway(Some(Version::current())));
        for (stated, expected) in [("0.2.0-rc.1", true), ("1.0.0", true), ("0.1.10", false), ("", false)] {
            assert_eq!(is_supported_gateway(Version::parse(stated)), expected, "{stated}");
        }
    }

    #[test]
    fn a_gateway_serves_supported_clients_and_other_programs() {
        for user_agent in ["socialweb-computer/0.1.4", "socialweb-computer/9.0.0", "socialweb-computer/", "curl/0.0.1"]
        {
            assert_eq!(refusal(user_agent, || ORIGIN.into()), None, "{user_agent}");
        }
        assert!(refusal("socialweb-computer/0.1.0", || ORIGIN.into()).unwrap().ends_with("https://a.test/download"));
    }

    #[test]
    fn an_unknown_request_is_blamed_on_the_older_side() {
        let explain =
            |error: &xrpc::Error, gateway| explain(error, Version([0, 2, 0]), Version::parse(gateway).unwrap(), ORIGIN);
        for error in [
            status("MethodNotImplemented", "the gateway has no such method"),
            status("NotFound", "the gateway has no such path"),
            status("InvalidRequest", "spec.sleep.wakeSchedule is not a setting"),
            status("InvalidRequest", "unknown field `agent`, expected one of `name`, `vmName`"),
            xrpc::Error::InvalidResponse("getSession".into()),
        ] {
            assert!(explain(&error, "0.1.4").unwrap().ends_with("upgrade it to 0.2.0"));
            assert_eq!(explain(&error, "0.2.0"), None);
            assert!(explain(&error, "0.3.0").unwrap().starts_with("this client (0.2.0) is too old"));
        }
        for error in [
            status("MethodNotImplemented", "this gateway has no registry"),
            status("NotFound", "you have no VM named a"),
            status("InvalidRequest", "spec.market.policy: unknown field `a`"),
        ] {
            assert_eq!(explain(&error, "0.1.4"), None, "{error}");
        }
    }
}
