//! Defaults, validation and table columns for CSIDriver, CSINode and CSIStorageCapacity.

use crate::builtin::common::columns::{age, boolean, joined, name, number, string};
use crate::builtin::common::errors::{Errors, IMMUTABLE};
use crate::builtin::common::quantities::canonical;
use crate::builtin::common::value::{
    default, default_text, existing, flag, int, is_empty, is_set, list, same, set, text,
};
use crate::builtin::groups::core::template::label_selector;
use crate::definition::{PrinterColumn, Rules};
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::{dns1123_subdomain, qualified_name};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const DRIVER: Rules =
    Rules { default: Some(default_driver), prepare: None, validate: Some(validate_driver) };
pub(crate) const NODE: Rules = Rules { default: None, prepare: None, validate: Some(validate_node) };
pub(crate) const CAPACITY: Rules =
    Rules { default: Some(default_capacity), prepare: None, validate: Some(validate_capacity) };

/// Maximum length of a driver name, in bytes.
const MAX_DRIVER: usize = 63;
/// Maximum length of a `nodeID`, in bytes.
const MAX_NODE: usize = 256;
/// Minimum `expirationSeconds` of a token request.
const MIN_EXPIRATION: i64 = 600;

pub(crate) fn driver_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        boolean("AttachRequired", "Whether volumes are attached before they are mounted.", |o, _| {
            o["spec"]["attachRequired"].as_bool().unwrap_or(true).into()
        }),
        boolean("PodInfoOnMount", "Whether the driver receives Pod information on mount.", |o, _| {
            flag(&o["spec"], "podInfoOnMount").into()
        }),
        boolean("StorageCapacity", "Whether the driver reports available capacity.", |o, _| {
            flag(&o["spec"], "storageCapacity").into()
        }),
        string("TokenRequests", "Audiences of the tokens that the driver gets.", |o, _| {
            if !is_set(&o["spec"], "tokenRequests") {
                return "<unset>".into();
            }
            let audiences: Vec<&str> =
                list(&o["spec"], "tokenRequests").iter().map(|request| text(request, "audience")).collect();
            audiences.join(",").into()
        }),
        boolean("RequiresRepublish", "Whether volumes are republished periodically.", |o, _| {
            flag(&o["spec"], "requiresRepublish").into()
        }),
        string("Modes", "Supported volume lifecycle modes.", |o, _| {
            let modes: Vec<&str> = list(&o["spec"], "volumeLifecycleModes").iter().filter_map(Value::as_str).collect();
            joined(&modes).into()
        }),
        age(),
    ]
}

pub(crate) fn node_columns() -> Vec<PrinterColumn> {
    vec![name(), number("Drivers", "Drivers on the node.", |o, _| list(&o["spec"], "drivers").len().into()), age()]
}

pub(crate) fn capacity_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("StorageClassName", "The class of the volumes.", |o, _| text(o, "storageClassName").into()),
        string("Capacity", "Available capacity.", |o, _| match &o["capacity"] {
            Value::Null => "<unset>".into(),
            capacity => capacity.clone(),
        }),
    ]
}

fn default_driver(driver: &mut Value) {
    let Some(spec) = existing(driver, "spec") else {
        return;
    };
    default(spec, "attachRequired", true);
    for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        default(spec, field, false);
    }
    default_text(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if is_empty(spec, "volumeLifecycleModes") {
        set(spec, "volumeLifecycleModes", json!(["Persistent"]));
    }
}

fn default_capacity(object: &mut Value) {
    canonical(object, "capacity");
    canonical(object, "maximumVolumeSize");
}

/// Checks the name of a driver.
pub(crate) fn driver_name(errors: &mut Errors, name: &str, path: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    if name.len() > MAX_DRIVER {
        errors.too_long(path, MAX_DRIVER);
    }
    errors.each_invalid(path, name, dns1123_subdomain(&name.to_lowercase()));
}

fn validate_driver(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let policy = text(spec, "fsGroupPolicy");
    if !matches!(policy, "File" | "None" | "ReadWriteOnceWithFSType") {
        errors.unsupported("spec.fsGroupPolicy", policy, &["File", "None", "ReadWriteOnceWithFSType"]);
    }
    let mut audiences = HashSet::new();
    for (i, request) in list(spec, "tokenRequests").iter().enumerate() {
        let path = format!("spec.tokenRequests[{i}]");
        let audience = text(request, "audience");
        if !audiences.insert(audience) {
            errors.duplicate(&format!("{path}.audience"), audience);
        } else if let Some(seconds) = int(request, "expirationSeconds") {
            let field = format!("{path}.expirationSeconds");
            if seconds < MIN_EXPIRATION {
                errors.invalid(&field, seconds, "may not specify a duration less than 10 minutes");
            } else if seconds > 1 << 32 {
                errors.invalid(&field, seconds, "may not specify a duration larger than 2^32 seconds");
            }
        }
    }
    for mode in list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
        if !matches!(mode, "Persistent" | "Ephemeral") {
            errors.unsupported("spec.volumeLifecycleModes", mode, &["Persistent", "Ephemeral"]);
        }
    }
    if let Some(old) = old.map(|old| &old["spec"]) {
        errors.immutable("spec.attachedRequired", spec, old, "attachRequired");
        errors.immutable("spec.volumeLifecycleModes", spec, old, "volumeLifecycleModes");
    }
    errors.finish()
}

fn validate_node(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let drivers = list(&new["spec"], "drivers");
    let mut names = HashSet::new();
    for (i, driver) in drivers.iter().enumerate() {
        let path = format!("spec.drivers[{i}]");
        let (name, node) = (text(driver, "name"), text(driver, "nodeID"));
        driver_name(&mut errors, name, &format!("{path}.name"));
        if node.is_empty() {
            errors.required(&format!("{path}.nodeID"), "");
        } else if node.len() > MAX_NODE {
            errors.invalid(&format!("{path}.nodeID"), node, format!("must be {MAX_NODE} characters or less"));
        }
        errors.non_negative(&format!("{path}.allocatable.count"), int(&driver["allocatable"], "count"));
        if !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        }
        let mut keys = HashSet::new();
        for key in list(driver, "topologyKeys").iter().filter_map(Value::as_str) {
            if !keys.insert(key) {
                errors.duplicate(&path, key);
            }
            errors.each_invalid(&path, key, qualified_name(key));
        }
    }
    for before in old.iter().flat_map(|old| list(&old["spec"], "drivers")) {
        let current = drivers.iter().find(|driver| text(driver, "name") == text(before, "name"));
        if let Some(current) = current.filter(|current| *current != before) {
            errors.invalid("CSINodeDriver", current.clone(), IMMUTABLE);
        }
    }
    errors.finish()
}

fn validate_capacity(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if is_set(new, "nodeTopology") {
        label_selector(&mut errors, &new["nodeTopology"], "nodeTopology");
    }
    let class = text(new, "storageClassName");
    errors.each_invalid("storageClassName", class, dns1123_subdomain(class));
    let capacity = new.get("capacity").and_then(|capacity| Quantity::from_value(capacity).ok());
    if let Some(capacity) = capacity.filter(|capacity| capacity.is_negative()) {
        errors.invalid("capacity", capacity.to_string(), "must be greater than or equal to 0");
    }
    if let Some(old) = old {
        // Compare exactly: an empty selector matches all nodes, and an absent one matches none.
        if new.get("nodeTopology") != old.get("nodeTopology") {
            errors.invalid("nodeTopology", new["nodeTopology"].clone(), IMMUTABLE);
        }
        if !same(new, old, "storageClassName") {
            errors.invalid("storageClassName", class, IMMUTABLE);
        }
    }
    errors.finish()
}
