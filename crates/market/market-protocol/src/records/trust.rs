//! The records that express trust: key bindings, associations, vouches, policies and grants.

use crate::{RecordType, StrongRef};
use atproto::Did;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Authorizes a key that is not in the DID document to sign for a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyBinding {
    /// The key as a `did:key`.
    pub key_id: String,
    /// The repository's DID.
    pub challenge: Did,
    /// The purpose of the key.
    pub service: String,
}

impl KeyBinding {
    /// The `service` of a bidder's key.
    pub const BIDDER: &'static str = "bidder_attestation";
    /// The `service` of a requester's key.
    pub const REQUESTER: &'static str = "market_requester";
}

impl RecordType for KeyBinding {
    const NSID: &'static str = "com.publicdomainrelay.temp.badgeBlueKeys";
}

/// A principal's confirmation that an account is its agent. The record key is the agent's DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endorsement {
    /// The agent.
    pub agent: Did,
}

impl RecordType for Endorsement {
    const NSID: &'static str = "link.ident.endorsement";
}

/// A principal's permission for an agent to trade on its behalf. The record key is the agent's DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Association {
    /// The agent.
    pub agent: Did,
    /// The expiry time. Required if `contract` is set.
    #[serde(default, deserialize_with = "atproto::datetime::deserialize_option")]
    pub expires_at: Option<Timestamp>,
    /// The accept of a contract that limits the association's lifetime.
    pub contract: Option<StrongRef>,
}

impl RecordType for Association {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.association";
}

/// A rented VM's request for an [`Association`], in the VM's own repository. The record key is the principal's DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssociationRequest {
    /// The account that rents the VM.
    pub principal: Did,
    /// The accept of the VM's contract.
    pub contract: StrongRef,
    /// A random value that makes the request unique.
    pub nonce: String,
}

impl RecordType for AssociationRequest {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.associationRequest";
}

/// A statement of trust in an account. The record key is that account's DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vouch {
    /// `vouch` or `denounce`.
    #[serde(default)]
    pub kind: String,
}

impl RecordType for Vouch {
    const NSID: &'static str = "sh.tangled.graph.vouch";
}

/// A gha-lite workflow that allows or denies a contract. See [`crate::policy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The name shown in denials.
    #[serde(default)]
    pub name: String,
    /// YAML text or the equivalent object.
    pub workflow: Value,
    /// The workflow's `policy-args` input.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub args: Map<String, Value>,
    /// Additional arguments. `args` takes precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<PolicyArguments>,
}

impl RecordType for Policy {
    const NSID: &'static str = "computer.socialweb.temp.policy.ghalite";
    const LEGACY_NSID: Option<&'static str> = Some("computer.socialweb.temp.policy.gha-lite");
}

/// The arguments of one named policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyArguments {
    /// The policy's name.
    pub name: String,
    /// The arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<Map<String, Value>>,
}

/// The requester's permission for a bidder to issue workload tokens to the rented VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    roles: Map<String, Value>,
    policies: Map<String, Value>,
}

impl RecordType for Grant {
    const NSID: &'static str = "com.fedproxy.rbac";
}

impl Grant {
    /// Creates a grant with one role per audience.
    pub fn new(issuer: &str, subject: &str, audiences: &[String]) -> Self {
        let roles = audiences.iter().enumerate().map(|(index, audience)| {
            let name = format!("workload-{index}");
            let definition = json!({"iss": issuer, "aud": audience, "sub": subject, "policies": []});
            (name.clone(), json!({"role_name": name, "definition": definition}))
        });
        Self { roles: roles.collect(), policies: Map::new() }
    }

    /// Returns whether a role permits a token with these claims.
    pub fn allows(&self, issuer: &str, subject: &str, audience: &str) -> bool {
        self.roles.values().map(|role| &role["definition"]).any(|claims| {
            claims["sub"] == subject
                && claims["aud"] == audience
                && (claims["iss"].is_null() || claims["iss"] == issuer)
        })
    }
}
