//! Converts a contract to a rental request, and finds the object to which a rental belongs.

use crate::declaration::{Tunnel, VmSettings};
use crate::kinds::Kind;
use crate::{is_dns_label, label_with_hash};
use jiff::Timestamp;
use market_protocol::opentunnel::DEFAULT_SERVER;
use market_protocol::records::{Architecture, Vm};
use rental::{Rental, Request, WebRtcTunnel};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The label of a rental that holds its [`Origin`].
const ORIGIN_LABEL: &str = "socialweb.computer/infra";
const OPENTUNNEL: &str = "opentunnel";

/// The object, contract and attempt for which a rental was requested. It is stored with the rental in the same write,
/// so the controller finds every rental again after a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The logical cluster of the account's workspace.
    pub(crate) account: String,
    pub(crate) kind: Kind,
    pub(crate) object: String,
    pub(crate) uid: String,
    pub(crate) contract: String,
    /// The start of the attempt.
    pub(crate) attempt: Timestamp,
}

impl Origin {
    pub(crate) fn of(rental: &Rental) -> Option<Self> {
        let parts: Vec<_> = rental.labels.get(ORIGIN_LABEL)?.split('/').collect();
        let [account, kind, object, uid, contract, attempt] = parts[..] else { return None };
        // Users can set the labels of their own rentals, and these two names become parts of API paths.
        if !api::account::is_account_id(account) || !is_dns_label(object) {
            return None;
        }
        Some(Self {
            account: account.into(),
            kind: Kind::named(kind)?,
            object: object.into(),
            uid: uid.into(),
            contract: contract.into(),
            attempt: attempt.parse().ok()?,
        })
    }

    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let Self { account, kind, object, uid, contract, attempt } = self;
        [(ORIGIN_LABEL.into(), format!("{account}/{kind}/{object}/{uid}/{contract}/{attempt}"))].into()
    }

    /// Returns `OBJECT-CONTRACT` or the name of a ComputeContract, with a hash appended if that is too long or in use.
    pub(crate) fn rental_name(&self, is_in_use: impl Fn(&str) -> bool) -> String {
        let name = match self.kind {
            Kind::ComputeContract => self.object.clone(),
            Kind::Infra | Kind::EphemeralInfra => format!("{}-{}", self.object, self.contract),
        };
        if is_dns_label(&name) && !is_in_use(&name) {
            return name;
        }
        label_with_hash(&name, &format!("{}/{}", self.uid, self.contract))
    }
}

/// Returns a valid request with a placeholder for its name, or the reason that this gateway cannot rent the VM.
pub(crate) fn build(vm: &VmSettings, expires_at: Option<Timestamp>) -> Result<Request, String> {
    if let Some(reason) = unsupported(vm) {
        return Err(reason.into());
    }
    let mut request = Request::new("unnamed");
    // Other implementations write zero or an empty text for a default.
    request.vm_name = vm.vm_name.clone().filter(|name| !name.is_empty());
    request.architecture =
        Vm::architecture_of(vm.compute_kind.as_deref()).filter(|architecture| *architecture != Architecture::default());
    request.cpus = vm.cpus.filter(|cpus| *cpus > 0);
    request.memory = vm.mem.clone().filter(|size| !size.is_empty());
    request.disk.clone_from(&vm.disk);
    request.user_data = vm.user_data.clone().filter(|text| !text.trim().is_empty());
    request.authorized_keys.clone_from(&vm.ssh_authorized_keys);
    request.bidders.clone_from(&vm.bidder_dids);
    request.denied_bidders.clone_from(&vm.deny_bidder_dids);
    request.policy = vm.policy.clone().filter(|policy| !policy.is_empty());
    request.policy_args = policy_args(vm.policy_args.as_deref().unwrap_or_default())?;
    request.ready_timeout_seconds = vm.vm_ready_timeout_sec.filter(|seconds| *seconds > 0);
    vm.tunnels.iter().try_for_each(|tunnel| add_tunnel(&mut request, tunnel))?;
    request.terminal = vm.terminal == Some(true);
    request.expires_at = expires_at;
    crate::guest_services::configure(vm, &mut request).map_err(|error| error.message)?;
    request.validate().map_err(|error| error.message)?;
    Ok(request)
}

fn add_tunnel(request: &mut Request, tunnel: &Tunnel) -> Result<(), String> {
    let Tunnel { tag, port, transport, server, .. } = tunnel.clone();
    match transport.as_deref() {
        None if server.as_deref() != Some(DEFAULT_SERVER) => request.tunnels.push(rental::Tunnel { tag, port, server }),
        // The controller then reassigns the tunnels that lead to an ingress relay.
        None | Some(OPENTUNNEL) => request.opentunnels.push(rental::Tunnel { tag, port, server }),
        Some("webrtc") if server.is_some() => {
            return Err(format!("tunnels[].server does not apply to the WebRTC tunnel {tag}; remove it"));
        }
        Some("webrtc") => request.webrtc_tunnels.push(WebRtcTunnel::new(tag, port)),
        Some(other) => {
            return Err(format!(
                "tunnels[].transport \"{other:.40}\" is not supported; use opentunnel or webrtc, or remove it"
            ));
        }
    }
    Ok(())
}

/// Returns a notice if a tunnel with the transport opentunnel has got its URL from an ingress relay.
pub(crate) fn substitution(vm: &VmSettings, rental: &Rental) -> Option<String> {
    let has_relay_url = |tag: &str| rental.address(Some(tag)).is_some_and(|url| url.contains("://did-key-z"));
    let mut tunnels = vm.tunnels.iter().filter(|tunnel| tunnel.transport.as_deref() == Some(OPENTUNNEL));
    let tag = &tunnels.find(|tunnel| has_relay_url(&tunnel.tag))?.tag;
    Some(format!(
        "the tunnel {tag} uses an ingress relay instead of {OPENTUNNEL}; to change that, set its server to \
         {DEFAULT_SERVER} or another {OPENTUNNEL} server"
    ))
}

fn unsupported(vm: &VmSettings) -> Option<&'static str> {
    let checks = [
        (
            Vm::architecture_of(vm.compute_kind.as_deref()).is_none(),
            "computeKind must be vm or vm-arm64 on this gateway; start a program in such a VM with userData",
        ),
        (
            vm.net.as_ref().is_some_and(|net| *net != false),
            "net is not supported; remove it, because every VM can reach the internet",
        ),
        (
            vm.tunnels.iter().any(|tunnel| tunnel.shell.is_some()),
            "tunnels[].shell is not supported; set the contract's field terminal to true",
        ),
    ];
    checks.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Parses a JSON object. A value that is not a string is passed to the policy as JSON text.
fn policy_args(text: &str) -> Result<BTreeMap<String, String>, String> {
    if text.trim().is_empty() {
        return Ok(BTreeMap::new());
    }
    let arguments: Map<String, Value> =
        serde_json::from_str(text).map_err(|error| format!("policyArgs must be the text of a JSON object: {error}"))?;
    let as_text = |value: Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    Ok(arguments.into_iter().map(|(name, value)| (name, as_text(value))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn request(settings: Value, expires_at: Option<Timestamp>) -> Result<Request, String> {
        build(&serde_json::from_value(settings).unwrap(), expires_at)
    }

    #[test]
    fn the_fields_reach_the_request() {
        let expires_at = Timestamp::now() + jiff::SignedDuration::from_hours(1);
        let settings = json!({
            "vmName": "db", "cpus": 2, "mem": "2G", "disk": "20G", "computeKind": "vm", "net": false,
            "userData": "#cloud-config\npackages: [jq]\n", "bidderDids": ["did:web:a.example"],
            "denyBidderDids": ["did:web:b.example"], "policy": "under-4-cpus", "policyArgs": r#"{"maxCpus": 3}"#,
            "vmReadyTimeoutSec": 90, "tunnels": [{"tag": "web", "port": 80, "transport": "opentunnel"}],
            "terminal": true, "association": {"fromGuest": true},
        });
        let expected = json!({
            "name": "unnamed", "vmName": "db", "cpus": 2, "memory": "2G", "disk": "20G",
            "userData": "#cloud-config\npackages: [jq]\n", "bidders": ["did:web:a.example"],
            "deniedBidders": ["did:web:b.example"], "policy": "under-4-cpus", "policyArgs": {"maxCpus": "3"},
            "readyTimeoutSeconds": 90, "opentunnels": [{"tag": "web", "port": 80}], "terminal": true,
            "allowRenting": true, "expiresAt": expires_at,
        });
        assert_eq!(request(settings, Some(expires_at)), Ok(serde_json::from_value(expected).unwrap()));
    }

    #[test]
    fn a_webrtc_tunnel_and_zero_defaults_are_served() {
        let tunnels = json!([{"tag": "ssh", "port": 22, "transport": "webrtc"}]);
        let settings = json!({"cpus": 0, "vmReadyTimeoutSec": 0, "mem": "", "vmName": "", "tunnels": tunnels});
        let mut expected = Request::new("unnamed");
        expected.webrtc_tunnels.push(WebRtcTunnel::new("ssh", 22));
        assert_eq!(request(settings, None), Ok(expected));
    }

    #[test]
    fn a_refusal_names_the_cause() {
        for (settings, expected) in [
            (json!({"computeKind": "deno"}), "computeKind"),
            (json!({"net": true}), "net is"),
            (json!({"agent": {}}), "agent.command is required"),
            (json!({"guestTools": ["GH"]}), "guest tool"),
            (json!({"association": {"nestedRequester": {}}}), "needs association.fromGuest"),
            (json!({"association": {"fromGuest": true, "refFile": "/a"}}), "association.refFile"),
            (json!({"tunnels": [{"tag": "a", "port": 1, "shell": {}}]}), "tunnels[].shell"),
            (json!({"tunnels": [{"tag": "a", "port": 1, "transport": "ngrok"}]}), "transport \"ngrok\" is not"),
            (json!({"tunnels": [{"tag": "a", "port": 1, "transport": "webrtc", "server": "x"}]}), "tunnels[].server"),
            (json!({"association": {"subject": "a.example"}}), "association.subject"),
            (json!({"association": {"fromGuest": true}}), "EphemeralInfra"),
            (json!({"policyArgs": "[1]"}), "policyArgs"),
            (json!({"mem": "lots"}), "\"lots\" is not a size"),
        ] {
            let message = request(settings, None).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn rental_names_are_predictable_and_distinct() {
        let origin = |object: &str, contract: &str| Origin {
            account: "0123456789abcdef".into(),
            kind: Kind::Infra,
            object: object.into(),
            uid: "uid".into(),
            contract: contract.into(),
            attempt: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(origin("shop", "db").rental_name(|_| false), "shop-db");
        let other = origin("shop", "db").rental_name(|name| name == "shop-db");
        assert!(other.starts_with("shop-db-") && is_dns_label(&other), "{other}");
        let [first, second] = ["a", "b"].map(|contract| origin(&"x".repeat(63), contract).rental_name(|_| false));
        assert!(first != second && is_dns_label(&first) && is_dns_label(&second));
    }
}
