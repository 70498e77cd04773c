//! The desired state of an Infra or EphemeralInfra, which its object and its record have in common.
//!
//! Other implementations capitalize the values of `state` and `endWhen` in objects. Records have them in lower case.
//!
//! The doc comments of the fields become the descriptions in the API's schema.

use crate::kinds::Kind;
use crate::{hash, is_dns_label};
use apimachinery::status::{FieldError, FieldErrorKind};
use atproto::Did;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) const MAX_CONTRACTS: usize = 64;
pub(crate) const MAX_USER_DATA_BYTES: usize = 64 << 10;
/// With its status, a record then fits into one request to an account's server.
const MAX_JSON_BYTES: usize = 96 << 10;
pub(crate) const MIN_TTL_SECONDS: u32 = 60;
/// The fields that only an EphemeralInfra has.
pub(crate) const EPHEMERAL_FIELDS: [&str; 2] = ["ttlSeconds", "endWhen"];

/// The VMs to rent. All of it is public.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Declaration {
    /// A text for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    /// The VMs, at most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) contracts: Vec<ContractSpec>,
    /// The time from creation until all VMs are released. At least 60, and 3600 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_seconds: Option<u32>,
    /// The default, complete, also ends the object when all contracts are over. The value deadline does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_when: Option<EndWhen>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(extend("enum" = ["complete", "deadline", "Complete", "Deadline"]))]
pub(crate) enum EndWhen {
    #[serde(alias = "Complete")]
    Complete,
    #[serde(alias = "Deadline")]
    Deadline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(extend("enum" = ["staged", "requested", "released", "Staged", "Requested", "Released"]))]
pub(crate) enum State {
    #[serde(alias = "Staged")]
    Staged,
    #[serde(alias = "Requested")]
    Requested,
    #[serde(alias = "Released")]
    Released,
}

/// One VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Contract")]
pub(crate) struct ContractSpec {
    /// A DNS label that is unique in the list.
    pub(crate) name: String,
    /// Only a contract in the state requested has a VM. An object defaults to staged.
    pub(crate) state: State,
    /// A later time repeats the release of a contract in the state released.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) release_requested_at: Option<String>,
    #[serde(flatten)]
    pub(crate) vm: VmSettings,
}

/// The fields of a contract that determine its VM.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VmSettings {
    /// The public name of the VM. Defaults to a random name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) vm_name: Option<String>,
    /// The number of CPUs. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cpus: Option<u32>,
    /// The memory size, such as 512M or 4G. Defaults to 1G.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mem: Option<String>,
    /// The disk size. Defaults to 10G.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk: Option<String>,
    /// vm, the default, or vm-arm64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compute_kind: Option<String>,
    /// Network access for the compute kind deno. Not supported.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub(crate) net: Option<Value>,
    /// A cloud-config of up to 64 KiB. It is public and must not contain secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user_data: Option<String>,
    /// OpenSSH public keys that may log in as root.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ssh_authorized_keys: Vec<String>,
    /// If not empty, only these bidders can win.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub(crate) bidder_dids: Vec<Did>,
    /// Bidders that cannot win.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub(crate) deny_bidder_dids: Vec<Did>,
    /// The name of a built-in market policy, or a policy workflow in YAML.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) policy: Option<String>,
    /// The arguments of the policy, as the text of a JSON object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) policy_args: Option<String>,
    /// How long the VM may take to become ready after the bidder has confirmed the rental.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) vm_ready_timeout_sec: Option<u32>,
    /// Ports of the VM that get a public URL or a WebRTC tunnel.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tunnels: Vec<Tunnel>,
    /// Whether the VM serves a terminal in the web console.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) terminal: Option<bool>,
    /// A program that the VM runs when it is started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) agent: Option<Agent>,
    /// Lets the VM rent further VMs as an agent of the owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) association: Option<Association>,
    /// The programs that the bidder must install in /usr/local/bin.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) guest_tools: Vec<String>,
}

/// A tunnel to one port.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Tunnel {
    /// A DNS label of up to 32 characters, under which the VM reports the tunnel's address.
    pub(crate) tag: String,
    /// The port on the VM's loopback interface.
    pub(crate) port: u16,
    /// With webrtc, the owner reaches any TCP port. With opentunnel, an HTTP port gets a public URL from the server.
    /// By default, it gets one from an ingress relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transport: Option<String>,
    /// The URL of the opentunnel server or ingress relay. Defaults to the gateway's ingress relay. Without one, the
    /// transport opentunnel uses opentunnel.xyz.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<String>,
    /// Not supported. Use the contract's field terminal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shell: Option<Program>,
}

/// A program that other implementations start in the VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Program {
    /// The path of a file with environment variables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) env_file: Option<String>,
}

/// A program that runs as root, and again after each failure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Agent {
    /// A shell command. It is required and public.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<String>,
    /// The path of a file in the VM with environment variables, usually one of its secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) env_file: Option<String>,
    /// Starts the agent when the VM is ready. It can be set while the VM runs. Clearing it stops nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<bool>,
}

/// A requester in the VM that rents one further VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NestedRequester {
    /// Starts the requester when the VM is ready. It can be set while the VM runs. Clearing it stops nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<bool>,
}

/// The account that may rent as an agent of the owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Association {
    /// Whether the agent is the account that the VM reports. It requires an EphemeralInfra.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from_guest: Option<bool>,
    /// Adds a requester that rents one further VM when it is started. It requires fromGuest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nested_requester: Option<NestedRequester>,
    /// The DID of an existing account, instead of fromGuest. It requires an EphemeralInfra.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    /// Only the default, /etc/socialweb-computer/association-ref, is supported, and only with fromGuest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ref_file: Option<String>,
}

/// The VM settings of all contracts. Serde reports no path for an error inside a flattened struct, so this is decoded
/// before the whole [`Declaration`].
#[derive(Deserialize)]
struct AllSettings {
    #[serde(default, rename = "contracts")]
    _contracts: Vec<VmSettings>,
}

impl Declaration {
    /// Decodes and validates a record or an object's `spec`. Ignores unknown and null fields. The paths in the errors
    /// are relative to `value`.
    pub(crate) fn parse(kind: Kind, value: &Value) -> Result<Self, Vec<FieldError>> {
        let mut value = without_nulls(value);
        if let (Kind::Infra, Some(fields)) = (kind, value.as_object_mut()) {
            fields.retain(|field, _| !EPHEMERAL_FIELDS.contains(&field.as_str()));
        }
        decode::<AllSettings>(&value)?;
        let mut declaration: Self = decode(&value)?;
        if kind == Kind::EphemeralInfra {
            declaration.end_when.get_or_insert(EndWhen::Complete);
        }
        let errors = declaration.validate(kind);
        if errors.is_empty() { Ok(declaration) } else { Err(errors) }
    }

    /// Returns a hash that changes with every field.
    pub(crate) fn hash(&self) -> String {
        hash(&json!(self).to_string(), 32)
    }

    pub(crate) fn validate(&self, kind: Kind) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut reject = |kind, field: String, value: Option<Value>, detail: String| {
            errors.push(FieldError { kind, field, value, detail });
        };
        let minimum = format!("must be at least {MIN_TTL_SECONDS}");
        match self.ttl_seconds {
            None if kind == Kind::EphemeralInfra => {
                reject(FieldErrorKind::Required, "ttlSeconds".into(), None, minimum);
            }
            Some(ttl) if ttl < MIN_TTL_SECONDS => {
                reject(FieldErrorKind::Invalid, "ttlSeconds".into(), Some(ttl.into()), minimum);
            }
            _ => {}
        }
        if self.contracts.len() > MAX_CONTRACTS {
            let detail = format!("must have at most {MAX_CONTRACTS} items");
            reject(FieldErrorKind::TooMany, "contracts".into(), Some(self.contracts.len().into()), detail);
        }
        let mut names = BTreeSet::new();
        for (index, contract) in self.contracts.iter().enumerate().take(MAX_CONTRACTS) {
            let path = |field| format!("contracts[{index}].{field}");
            let name = Some(contract.name.as_str().into());
            if !is_dns_label(&contract.name) {
                let detail = "must be a DNS label: up to 63 lower-case letters, digits and inner hyphens";
                reject(FieldErrorKind::Invalid, path("name"), name, detail.into());
            } else if !names.insert(&contract.name) {
                reject(FieldErrorKind::Duplicate, path("name"), name, String::new());
            }
            if let Some(Err(error)) = contract.release_requested_at.as_deref().map(atproto::datetime::parse) {
                reject(FieldErrorKind::Invalid, path("releaseRequestedAt"), None, error.to_string());
            }
            if contract.vm.user_data.as_ref().is_some_and(|text| text.len() > MAX_USER_DATA_BYTES) {
                let detail = format!("must have at most {MAX_USER_DATA_BYTES} bytes");
                reject(FieldErrorKind::TooLong, path("userData"), None, detail);
            }
            // Other invalid keys only fail their contract, but by then the spec has been published.
            if contract.vm.ssh_authorized_keys.iter().any(|key| key.contains("PRIVATE KEY-----")) {
                let detail = "contains a private key, and records are public; use the key's .pub file";
                reject(FieldErrorKind::Forbidden, path("sshAuthorizedKeys"), None, detail.into());
            }
        }
        if json!(self).to_string().len() > MAX_JSON_BYTES {
            let detail = format!("must fit into {} KiB of JSON, together with the description", MAX_JSON_BYTES >> 10);
            reject(FieldErrorKind::TooLong, "contracts".into(), None, detail);
        }
        errors
    }
}

impl VmSettings {
    /// Returns a hash that changes with every field that only a new VM can apply.
    pub(crate) fn hash(&self) -> String {
        hash(&json!(crate::guest_services::without_starts(self.clone())).to_string(), 16)
    }
}

pub(crate) fn decode<T: serde::de::DeserializeOwned>(value: &Value) -> Result<T, Vec<FieldError>> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        let field = error.path().to_string();
        let detail = error.inner().to_string();
        vec![FieldError { kind: FieldErrorKind::Invalid, field, value: None, detail }]
    })
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_field() {
        let web = json!({"name": "web", "state": "requested"});
        let with = |field: &str, value: Value| {
            let mut contract = web.clone();
            contract[field] = value;
            json!({"ttlSeconds": 60, "contracts": [contract]})
        };
        let many: Vec<_> = (0..65).map(|n| json!({"name": format!("vm{n}"), "state": "staged"})).collect();
        for (value, expected) in [
            (json!({}), "ttlSeconds: Required value"),
            (json!({"ttlSeconds": 59}), "ttlSeconds: Invalid value: 59: must be at least 60"),
            (json!({"ttlSeconds": -1}), "ttlSeconds: Invalid value"),
            (json!({"ttlSeconds": 60, "endWhen": "never"}), "endWhen: Invalid value: unknown variant `never`"),
            (json!({"ttlSeconds": 60, "contracts": many}), "contracts: Too many: 65"),
            (json!({"ttlSeconds": 60, "contracts": [web, web]}), "contracts[1].name: Duplicate value"),
            (json!({"ttlSeconds": 60, "description": "x".repeat(100_000)}), "contracts: Too long"),
            (with("name", json!("Web")), "contracts[0].name: Invalid value: \"Web\""),
            (with("state", json!("running")), "contracts[0].state: Invalid value: unknown variant"),
            (with("state", Value::Null), "contracts[0]: Invalid value: missing field `state`"),
            (with("cpus", json!("2")), "contracts[0].cpus: Invalid value"),
            (with("bidderDids", json!(["alice.test"])), "contracts[0].bidderDids[0]: Invalid value"),
            (with("releaseRequestedAt", json!("today")), "contracts[0].releaseRequestedAt: Invalid value"),
            (
                with("sshAuthorizedKeys", json!(["-----BEGIN OPENSSH PRIVATE KEY-----"])),
                "contracts[0].sshAuthorizedKeys: Forbidden",
            ),
            (with("userData", json!("x".repeat(65_537))), "contracts[0].userData: Too long"),
        ] {
            let errors = Declaration::parse(Kind::EphemeralInfra, &value).unwrap_err();
            assert!(matches!(&errors[..], [error] if error.to_string().starts_with(expected)), "{errors:?}");
        }
    }

    #[test]
    fn the_hash_ignores_defaults_and_unknown_fields() {
        let hash = |kind, value| Declaration::parse(kind, &value).unwrap().hash();
        let plain = hash(Kind::EphemeralInfra, json!({"ttlSeconds": 60}));
        let verbose = json!({"ttlSeconds": 60, "endWhen": "complete", "contracts": [], "description": null, "x": 1});
        assert_eq!(plain, hash(Kind::EphemeralInfra, verbose));
        assert_ne!(plain, hash(Kind::EphemeralInfra, json!({"ttlSeconds": 61})));
        assert_eq!(hash(Kind::Infra, json!({})), hash(Kind::Infra, json!({"ttlSeconds": "unknown here"})));
    }
}
