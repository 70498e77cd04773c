//! Preparation and validation that the schemas cannot express.
//!
//! The API server calls these hooks when it writes a Cluster (a virtual cluster), a NodeClaim (a request for a node's
//! machine) or a Workspace (a user's account). `old` is `None` on create. `logicalCluster` is the unique name under
//! which the server stores a cluster's objects.

use crate::account::{
    DENIED_ANNOTATION, DID_ANNOTATION, Denial, LIMIT_ANNOTATIONS, MAX_NODE_HOURS_ANNOTATION,
    SUSPENSION_REASON_ANNOTATION, parse_limit, parse_node_hours, workspace_name,
};
use crate::ingress::{HOSTS_ANNOTATION, is_host_pattern, split_hosts};
use crate::market::{MAX_LISTED_BIDDERS, MAX_POLICY_BYTES, NodeSource};
use crate::sleep::{MAX_EXEMPTIONS, SleepMode, WakeSchedule, check_exempt_path, check_exempt_user_agent};
use apimachinery::definition::Rules;
use apimachinery::status::{FieldError, FieldErrorKind};
use apimachinery::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

pub(crate) const CLUSTER: Rules =
    Rules { default: None, prepare: Some(prepare_cluster), validate: Some(validate_cluster) };
pub(crate) const NODE_CLAIM: Rules =
    Rules { default: None, prepare: Some(prepare_node_claim), validate: Some(validate_node_claim) };

const MIN_MEMORY_MIB: i64 = crate::MIN_NODE_MEMORY_MIB as i64;
const MIN_DISK_MIB: i64 = crate::MIN_NODE_DISK_MIB as i64;

/// The minimum value of each field of `spec.nodes`.
const SCALING_MINIMUMS: [(&str, i64); 6] = [
    ("max", 1),
    ("podsPerNode", 1),
    ("holdSeconds", 0),
    ("cpus", 1),
    ("memoryMiB", MIN_MEMORY_MIB),
    ("diskMiB", MIN_DISK_MIB),
];

/// Resets the status on create. On update, restores `status.logicalCluster` and the access settings if the client
/// omitted them.
fn prepare_cluster(new: &mut Value, old: Option<&Value>) {
    crate::access::validation::prepare(new, old);
    match old {
        None => set(new, "status", json!({"phase": "Initializing"})),
        Some(old) => {
            let before = &old["status"]["logicalCluster"];
            let status = new.get_mut("status").and_then(Value::as_object_mut);
            if let Some(status) = status.filter(|_| before.is_string()) {
                status.entry("logicalCluster").or_insert_with(|| before.clone());
            }
        }
    }
}

fn validate_cluster(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = validate_name(new);
    errors.extend(crate::access::validation::validate(new, old));
    check_minimum(&mut errors, "spec.sleep.afterSeconds", &new["spec"]["sleep"]["afterSeconds"], 1);
    let sleep_mode = &new["spec"]["sleep"]["mode"];
    if let Some(Err(detail)) = sleep_mode.as_str().map(str::parse::<SleepMode>) {
        errors.push(invalid("spec.sleep.mode", sleep_mode, detail.into()));
    }
    let wake_schedule = &new["spec"]["sleep"]["wakeSchedule"];
    if let Some(Err(detail)) = wake_schedule.as_str().map(str::parse::<WakeSchedule>) {
        errors.push(invalid("spec.sleep.wakeSchedule", wake_schedule, detail));
    }
    check_exemptions(&mut errors, &new["spec"]["sleep"], "exemptPaths", check_exempt_path);
    check_exemptions(&mut errors, &new["spec"]["sleep"], "exemptUserAgents", check_exempt_user_agent);
    let hosts = &new["metadata"]["annotations"][HOSTS_ANNOTATION];
    if !split_hosts(hosts.as_str().unwrap_or_default()).all(is_host_pattern) {
        let detail = "must be a comma-separated list of lowercase DNS names, each with an optional `*.` prefix";
        errors.push(invalid(&format!("metadata.annotations[{HOSTS_ANNOTATION}]"), hosts, detail.into()));
    }
    for (field, minimum) in SCALING_MINIMUMS {
        check_minimum(&mut errors, &format!("spec.nodes.{field}"), &new["spec"]["nodes"][field], minimum);
    }
    check_minimum(&mut errors, "spec.storage.limitMiB", &new["spec"]["storage"]["limitMiB"], 0);
    check_market_settings(&mut errors, &new["spec"]);
    if let Some(old) = old {
        let (before, after) = (&old["status"]["logicalCluster"], &new["status"]["logicalCluster"]);
        if before.is_string() && before != after {
            errors.push(invalid("status.logicalCluster", after, IMMUTABLE.into()));
        }
    }
    errors
}

/// Checks a list of `spec.sleep` that selects the requests that do not wake the cluster.
fn check_exemptions(
    errors: &mut Vec<FieldError>,
    sleep: &Value,
    field: &str,
    check: fn(&str) -> Result<(), &'static str>,
) {
    let (path, Some(items)) = (format!("spec.sleep.{field}"), sleep[field].as_array()) else { return };
    if items.len() > MAX_EXEMPTIONS {
        errors.push(invalid(&path, &json!(items.len()), format!("must have at most {MAX_EXEMPTIONS} items")));
        return;
    }
    for (index, item) in items.iter().enumerate() {
        if let Err(detail) = check(item.as_str().unwrap_or_default()) {
            errors.push(invalid(&format!("{path}[{index}]"), item, detail.into()));
        }
    }
}

/// Checks the settings for renting nodes. The policy's content is checked when it is used.
fn check_market_settings(errors: &mut Vec<FieldError>, spec: &Value) {
    let (provider, market) = (&spec["nodes"]["provider"], &spec["market"]);
    if provider == crate::cloud::PROVIDER {
        errors.push(invalid("spec.nodes.provider", provider, "set spec.nodes.cloud to true instead".into()));
    } else if let Some(Err(detail)) = provider.as_str().map(str::parse::<NodeSource>) {
        errors.push(invalid("spec.nodes.provider", provider, detail.into()));
    }
    if spec["nodes"]["cloud"] == true && provider.as_str().is_some_and(|provider| provider != "local") {
        let detail = "must be absent or local while spec.nodes.cloud is true; remove one of the two";
        errors.push(invalid("spec.nodes.provider", provider, detail.into()));
    }
    if let Some(size) = market["policy"].as_str().map(str::len).filter(|size| *size > MAX_POLICY_BYTES) {
        errors.push(invalid("spec.market.policy", &json!(size), format!("must have at most {MAX_POLICY_BYTES} bytes")));
    }
    for field in ["bidders", "deniedBidders"] {
        let (path, Some(dids)) = (format!("spec.market.{field}"), market[field].as_array()) else { continue };
        if dids.len() > MAX_LISTED_BIDDERS {
            errors.push(invalid(&path, &json!(dids.len()), format!("must have at most {MAX_LISTED_BIDDERS} items")));
        }
        if let Some(item) = dids.iter().find(|did| !did.as_str().is_some_and(|did| did.starts_with("did:"))) {
            errors.push(invalid(&path, item, "must be a DID, such as did:web:example.com".into()));
        }
    }
}

fn prepare_node_claim(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"phase": "Pending", "declined": false}));
    }
}

fn validate_node_claim(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let spec = &new["spec"];
    if let Some(old) = old {
        if old["spec"] != *spec {
            errors.push(invalid("spec", spec, IMMUTABLE.into()));
        }
        return errors;
    }
    for field in ["clusterName", "logicalCluster", "nodeName"] {
        let name = spec[field].as_str().unwrap_or_default();
        let path = format!("spec.{field}");
        errors.extend(dns1123_subdomain(name).into_iter().map(|reason| invalid(&path, &json!(name), reason)));
    }
    if !is_ipv4_cidr(spec["podCidr"].as_str().unwrap_or_default()) {
        let detail = "must be an IPv4 range in CIDR notation, (e.g. 10.9.8.0/24)";
        errors.push(invalid("spec.podCidr", &spec["podCidr"], detail.into()));
    }
    check_minimum(&mut errors, "spec.cpus", &spec["cpus"], 1);
    check_minimum(&mut errors, "spec.memoryMiB", &spec["memoryMiB"], MIN_MEMORY_MIB);
    check_minimum(&mut errors, "spec.diskMiB", &spec["diskMiB"], MIN_DISK_MIB);
    errors
}

/// Checks the name, and the annotations for the owner's DID (AT Protocol user ID), the reason why the account is
/// blocked, and its limits.
pub(crate) fn validate_workspace(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = validate_name(new);
    for (key, value) in new["metadata"]["annotations"].as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        let detail = match key.as_str() {
            DID_ANNOTATION if new["metadata"]["name"] != workspace_name(text) => {
                format!("the Workspace of this DID must be named {}", workspace_name(text))
            }
            DENIED_ANNOTATION if Denial::parse(text).is_none() => "must be Operator, User or Tombstone".to_owned(),
            MAX_NODE_HOURS_ANNOTATION => match parse_node_hours(text) {
                Ok(_) => continue,
                Err(detail) => detail.to_owned(),
            },
            SUSPENSION_REASON_ANNOTATION => match crate::takedown::check_reason(text) {
                Ok(()) => continue,
                Err(detail) => detail.to_owned(),
            },
            key if LIMIT_ANNOTATIONS.contains(&key) && parse_limit(text).is_none() => {
                "must be a non-negative quantity, such as 5 or 20Gi".to_owned()
            }
            _ => continue,
        };
        errors.push(invalid(&format!("metadata.annotations[{key}]"), value, detail));
    }
    errors
}

/// Requires a DNS label, because the name becomes part of a path and of a logical cluster's name.
pub(crate) fn validate_name(object: &Value) -> Vec<FieldError> {
    let name = &object["metadata"]["name"];
    let reasons = dns1123_label(name.as_str().unwrap_or_default());
    reasons.into_iter().map(|reason| invalid("metadata.name", name, reason)).collect()
}

const IMMUTABLE: &str = "field is immutable";

fn check_minimum(errors: &mut Vec<FieldError>, path: &str, value: &Value, minimum: i64) {
    if value.as_i64().is_some_and(|number| number < minimum) {
        errors.push(invalid(path, value, format!("must be greater than or equal to {minimum}")));
    }
}

/// Whether `text` is an IPv4 CIDR with no host bits set.
fn is_ipv4_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else {
        return false;
    };
    let (Ok(address), Ok(length)) = (address.parse::<std::net::Ipv4Addr>(), length.parse::<u32>()) else {
        return false;
    };
    length <= 32 && u64::from(u32::from(address)) % (1_u64 << (32 - length)) == 0
}

pub(crate) fn invalid(field: &str, value: &Value, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.to_owned(), value: Some(value.clone()), detail }
}

fn set(object: &mut Value, key: &str, value: Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(key.to_owned(), value);
    }
}
