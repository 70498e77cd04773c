//! Validation that the schemas cannot express.

use super::{Mount, OBJECT_NAME, OpenBaoServerSpec};
use crate::options::is_api_path;
use crate::sync::{KV_MOUNT, TRANSIT_MOUNT};
use apimachinery::status::{FieldError, FieldErrorKind};
use serde::Deserialize as _;
use serde_json::Value;

/// Maximum number of mounts, auth methods, policies and settings together. Each costs one request per synchronization.
const MAX_ITEMS: usize = 512;
const RESERVED_MOUNTS: &[&str] = &["sys", "auth", "identity", "cubbyhole", KV_MOUNT, TRANSIT_MOUNT];
const RESERVED_AUTH_METHODS: &[&str] = &["token"];
const RESERVED_POLICIES: &[&str] = &["root", "default", "response-wrapping"];
const PATH_RULE: &str = "must have at most 256 letters, digits, `-`, `_` and `.`, with single slashes between segments";

pub(super) fn validate_name(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    let name = new["metadata"]["name"].as_str().unwrap_or_default();
    let detail = format!("must be {OBJECT_NAME:?}, because a server has one vault");
    (name != OBJECT_NAME).then(|| invalid("metadata.name".to_owned(), name, &detail)).into_iter().collect()
}

pub(super) fn validate_server(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = validate_name(new, old);
    // The schema reports wrong types.
    let spec = OpenBaoServerSpec::deserialize(&new["spec"]).unwrap_or_default();
    let mounts = spec.mounts.iter().chain(&spec.auth_methods);
    let items = spec.policies.len() + mounts.map(|mount| 1 + mount.settings.len()).sum::<usize>();
    if items > MAX_ITEMS {
        return vec![invalid("spec".to_owned(), items, &format!("must declare at most {MAX_ITEMS} items"))];
    }
    check_mounts(&mut errors, "spec.mounts", &spec.mounts, RESERVED_MOUNTS);
    check_mounts(&mut errors, "spec.authMethods", &spec.auth_methods, RESERVED_AUTH_METHODS);
    for (index, policy) in spec.policies.iter().enumerate() {
        let (field, name) = (format!("spec.policies[{index}].name"), policy.name.as_str());
        if RESERVED_POLICIES.contains(&name) {
            errors.push(invalid(field, name, "is reserved; choose another name"));
        } else if !is_api_path(name) || name != name.to_ascii_lowercase() {
            errors.push(invalid(field, name, &format!("{PATH_RULE}, and be lowercase")));
        }
    }
    errors
}

fn check_mounts(errors: &mut Vec<FieldError>, list: &str, mounts: &[Mount], reserved: &[&str]) {
    for (index, mount) in mounts.iter().enumerate() {
        let field = |name: &str| format!("{list}[{index}].{name}");
        if !is_api_path(&mount.path) {
            errors.push(invalid(field("path"), mount.path.as_str(), PATH_RULE));
        } else if mount.path.split('/').next().is_some_and(|first| reserved.contains(&first)) {
            errors.push(invalid(field("path"), mount.path.as_str(), "is reserved; choose another path"));
        }
        if !mount.root_common_name.is_empty() && mount.type_ != "pki" {
            errors.push(invalid(field("rootCommonName"), mount.root_common_name.as_str(), "requires the type pki"));
        }
        let leases =
            [("defaultLeaseSeconds", mount.default_lease_seconds), ("maxLeaseSeconds", mount.max_lease_seconds)];
        for (name, seconds) in leases.into_iter().filter(|(_, seconds)| seconds.is_some_and(|seconds| seconds < 1)) {
            errors.push(invalid(field(name), seconds, "must be at least 1"));
        }
        for (index, setting) in mount.settings.iter().enumerate() {
            let (field, path) = (field(&format!("settings[{index}].path")), setting.path.as_str());
            if !is_api_path(path) {
                errors.push(invalid(field, path, PATH_RULE));
            } else if mount.settings[..index].iter().any(|earlier| earlier.path == path) {
                errors.push(invalid(field, path, "is declared twice"));
            }
        }
    }
}

fn invalid(field: String, value: impl Into<Value>, detail: &str) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field, value: Some(value.into()), detail: detail.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reserved_and_malformed_names_are_rejected() {
        let object = json!({"metadata": {"name": "other"}, "spec": {
            "mounts": [
                {"path": "socialweb/x", "type": "kv"},
                {"path": "a", "type": "kv", "rootCommonName": "CA", "maxLeaseSeconds": 0},
                {"path": "b", "type": "pki", "settings": [{"path": "../sys"}, {"path": "c"}, {"path": "c"}]},
            ],
            "authMethods": [{"path": "token", "type": "jwt"}, {"path": "ci/jwt", "type": "jwt"}],
            "policies": [{"name": "root", "rules": ""}, {"name": "Upper", "rules": ""}, {"name": "ok", "rules": ""}],
        }});
        let fields: Vec<_> = validate_server(&object, None).into_iter().map(|error| error.field).collect();
        let expected = [
            "metadata.name",
            "spec.mounts[0].path",
            "spec.mounts[1].rootCommonName",
            "spec.mounts[1].maxLeaseSeconds",
            "spec.mounts[2].settings[0].path",
            "spec.mounts[2].settings[2].path",
            "spec.authMethods[0].path",
            "spec.policies[0].name",
            "spec.policies[1].name",
        ];
        assert_eq!(fields, expected);
    }
}
