//! The `audit.k8s.io/v1` Event.

mod limits;

use super::policy::{Level, Stage};
use crate::auth::authorization::Attributes;
use crate::request::{RequestInfo, user_json};
use apimachinery::auth::UserInfo;
use http::HeaderMap;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Header values from the client are truncated to this length.
const MAX_HEADER_CHARS: usize = 1024;

/// One line of the audit log.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Event {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID")]
    id: String,
    stage: Stage,
    #[serde(rename = "requestURI")]
    uri: String,
    verb: String,
    user: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) impersonated_user: Option<Value>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    pub(super) sources: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) object_ref: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) response_status: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) request_object: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) response_object: Option<Value>,
    request_received_timestamp: String,
    stage_timestamp: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,
}

/// The object that a request refers to.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reference {
    #[serde(skip_serializing_if = "String::is_empty")]
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    subresource: String,
}

/// The attributes of a request that are known when auditing starts.
pub(crate) struct AuditRequest<'a> {
    /// See [`id`].
    pub(crate) id: &'a str,
    pub(crate) uri: &'a http::Uri,
    pub(crate) headers: &'a HeaderMap,
    /// The peer address. `None` for in-process requests.
    pub(crate) address: Option<IpAddr>,
    pub(crate) info: &'a RequestInfo,
    pub(crate) user: &'a UserInfo,
}

impl Event {
    pub(super) fn new(level: Level, audit_request: &AuditRequest<'_>, attributes: &Attributes) -> Self {
        let now = now();
        let reference = attributes.path.is_none().then(|| Reference {
            resource: attributes.resource.clone(),
            namespace: attributes.namespace.clone(),
            name: attributes.name.clone(),
            api_group: attributes.group.clone(),
            api_version: attributes.version.clone(),
            subresource: attributes.subresource.clone(),
        });
        Self {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level,
            id: audit_request.id.to_owned(),
            stage: Stage::RequestReceived,
            uri: audit_request.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            verb: audit_request.info.verb.clone(),
            user: user_json(audit_request.user),
            impersonated_user: None,
            sources: source_ips(audit_request.headers, audit_request.address),
            user_agent: truncated_header(audit_request.headers, "user-agent").unwrap_or_default(),
            object_ref: reference,
            response_status: None,
            request_object: None,
            response_object: None,
            request_received_timestamp: now.clone(),
            stage_timestamp: now,
            annotations: BTreeMap::new(),
        }
    }

    /// Advances the event to `stage` and serializes it as one line.
    pub(super) fn serialize_stage(&mut self, stage: Stage) -> Vec<u8> {
        self.stage = stage;
        if stage != Stage::RequestReceived {
            self.stage_timestamp = now();
        }
        // Serializing strings, numbers and JSON values cannot fail.
        let mut line = serde_json::to_vec(self).unwrap_or_default();
        line.push(b'\n');
        line
    }
}

/// The audit ID of a request: its `Audit-ID` header, or a new UUID.
pub(crate) fn id(headers: &HeaderMap) -> String {
    let from_client = truncated_header(headers, "audit-id").filter(|id| !id.is_empty() && id.len() <= 64);
    from_client.unwrap_or_else(|| uuid::Uuid::new_v4().to_string())
}

/// The source IPs of a request: those in proxy headers first, then the peer address.
fn source_ips(headers: &HeaderMap, address: Option<IpAddr>) -> Vec<String> {
    let forwarded = ["x-forwarded-for", "x-real-ip"].into_iter().filter_map(|name| truncated_header(headers, name));
    let forwarded: Vec<IpAddr> = forwarded.flat_map(|list| parse_addresses(&list)).collect();
    let mut sources: Vec<String> = Vec::new();
    for address in forwarded.into_iter().chain(address) {
        let address = address.to_canonical().to_string();
        if !sources.contains(&address) {
            sources.push(address);
        }
    }
    sources
}

fn parse_addresses(list: &str) -> Vec<IpAddr> {
    list.split(',').filter_map(|address| address.trim().parse().ok()).collect()
}

fn truncated_header(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = headers.get(name)?.to_str().ok()?;
    Some(text.chars().take(MAX_HEADER_CHARS).collect())
}

fn now() -> String {
    format!("{:.6}", Timestamp::now())
}
