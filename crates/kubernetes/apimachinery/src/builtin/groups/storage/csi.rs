//! Defaults, validation and table columns for CSIDriver, CSINode and CSIStorageCapacity.

use crate::builtin::common::columns::{
    age_column, boolean_column, integer_column, join_or_none, name_column, string_column,
};
use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::quantities::canonicalize_quantity;
use crate::builtin::common::value::{
    bool_field, field_equals, int_field, is_empty, is_set, items_by_name, list_field, object_field_mut, set_default,
    set_default_str, set_field, str_field,
};
use crate::builtin::groups::core::template::validate_label_selector;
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
const MAX_DRIVER_NAME_BYTES: usize = 63;
/// Maximum length of a `nodeID`, in bytes.
const MAX_NODE_ID_BYTES: usize = 256;
/// Minimum `expirationSeconds` of a token request.
const MIN_EXPIRATION_SECONDS: i64 = 600;

pub(crate) fn driver_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        boolean_column("AttachRequired", "Whether volumes are attached before they are mounted.", |object, _| {
            object["spec"]["attachRequired"].as_bool().unwrap_or(true).into()
        }),
        boolean_column("PodInfoOnMount", "Whether the driver receives Pod information on mount.", |object, _| {
            bool_field(&object["spec"], "podInfoOnMount").into()
        }),
        boolean_column("StorageCapacity", "Whether the driver reports available capacity.", |object, _| {
            bool_field(&object["spec"], "storageCapacity").into()
        }),
        string_column("TokenRequests", "Audiences of the tokens that the driver gets.", |object, _| {
            if !is_set(&object["spec"], "tokenRequests") {
                return "<unset>".into();
            }
            let audiences: Vec<&str> = list_field(&object["spec"], "tokenRequests")
                .iter()
                .map(|request| str_field(request, "audience"))
                .collect();
            audiences.join(",").into()
        }),
        boolean_column("RequiresRepublish", "Whether volumes are republished periodically.", |object, _| {
            bool_field(&object["spec"], "requiresRepublish").into()
        }),
        string_column("Modes", "Supported volume lifecycle modes.", |object, _| {
            let modes: Vec<&str> =
                list_field(&object["spec"], "volumeLifecycleModes").iter().filter_map(Value::as_str).collect();
            join_or_none(&modes).into()
        }),
        age_column(),
    ]
}

pub(crate) fn node_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        integer_column("Drivers", "Drivers on the node.", |object, _| {
            list_field(&object["spec"], "drivers").len().into()
        }),
        age_column(),
    ]
}

pub(crate) fn capacity_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("StorageClassName", "The class of the volumes.", |object, _| {
            str_field(object, "storageClassName").into()
        }),
        string_column("Capacity", "Available capacity.", |object, _| match &object["capacity"] {
            Value::Null => "<unset>".into(),
            capacity => capacity.clone(),
        }),
    ]
}

fn default_driver(driver: &mut Value) {
    let Some(spec) = object_field_mut(driver, "spec") else {
        return;
    };
    set_default(spec, "attachRequired", true);
    for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        set_default(spec, field, false);
    }
    set_default_str(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if is_empty(spec, "volumeLifecycleModes") {
        set_field(spec, "volumeLifecycleModes", json!(["Persistent"]));
    }
}

fn default_capacity(object: &mut Value) {
    canonicalize_quantity(object, "capacity");
    canonicalize_quantity(object, "maximumVolumeSize");
}

/// Checks the name of a driver.
pub(crate) fn validate_driver_name(errors: &mut Errors, name: &str, path: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    if name.len() > MAX_DRIVER_NAME_BYTES {
        errors.too_long(path, MAX_DRIVER_NAME_BYTES);
    }
    errors.add_messages(path, name, dns1123_subdomain(&name.to_lowercase()));
}

fn validate_driver(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let policy = str_field(spec, "fsGroupPolicy");
    if !matches!(policy, "File" | "None" | "ReadWriteOnceWithFSType") {
        errors.unsupported("spec.fsGroupPolicy", policy, &["File", "None", "ReadWriteOnceWithFSType"]);
    }
    let mut audiences = HashSet::new();
    for (i, request) in list_field(spec, "tokenRequests").iter().enumerate() {
        let path = format!("spec.tokenRequests[{i}]");
        let audience = str_field(request, "audience");
        if !audiences.insert(audience) {
            errors.duplicate(&format!("{path}.audience"), audience);
        } else if let Some(seconds) = int_field(request, "expirationSeconds") {
            let field = format!("{path}.expirationSeconds");
            if seconds < MIN_EXPIRATION_SECONDS {
                errors.invalid(&field, seconds, "may not specify a duration less than 10 minutes");
            } else if seconds > 1 << 32 {
                errors.invalid(&field, seconds, "may not specify a duration larger than 2^32 seconds");
            }
        }
    }
    for mode in list_field(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
        if !matches!(mode, "Persistent" | "Ephemeral") {
            errors.unsupported("spec.volumeLifecycleModes", mode, &["Persistent", "Ephemeral"]);
        }
    }
    if let Some(old) = old.map(|old| &old["spec"]) {
        errors.check_immutable("spec.attachedRequired", spec, old, "attachRequired");
        errors.check_immutable("spec.volumeLifecycleModes", spec, old, "volumeLifecycleModes");
    }
    errors.finish()
}

fn validate_node(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let drivers = list_field(&new["spec"], "drivers");
    let mut names = HashSet::new();
    for (i, driver) in drivers.iter().enumerate() {
        let path = format!("spec.drivers[{i}]");
        let (name, node_id) = (str_field(driver, "name"), str_field(driver, "nodeID"));
        validate_driver_name(&mut errors, name, &format!("{path}.name"));
        if node_id.is_empty() {
            errors.required(&format!("{path}.nodeID"), "");
        } else if node_id.len() > MAX_NODE_ID_BYTES {
            errors.invalid(
                &format!("{path}.nodeID"),
                node_id,
                format!("must be {MAX_NODE_ID_BYTES} characters or less"),
            );
        }
        errors.check_non_negative(&format!("{path}.allocatable.count"), int_field(&driver["allocatable"], "count"));
        if !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        }
        let mut keys = HashSet::new();
        for key in list_field(driver, "topologyKeys").iter().filter_map(Value::as_str) {
            if !keys.insert(key) {
                errors.duplicate(&path, key);
            }
            errors.add_messages(&path, key, qualified_name(key));
        }
    }
    let new_drivers = items_by_name(drivers);
    for old_driver in old.iter().flat_map(|old| list_field(&old["spec"], "drivers")) {
        let new_driver = new_drivers.get(str_field(old_driver, "name")).copied();
        if let Some(new_driver) = new_driver.filter(|new_driver| *new_driver != old_driver) {
            errors.invalid("CSINodeDriver", new_driver.clone(), IMMUTABLE_MESSAGE);
        }
    }
    errors.finish()
}

fn validate_capacity(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if is_set(new, "nodeTopology") {
        validate_label_selector(&mut errors, &new["nodeTopology"], "nodeTopology");
    }
    let class = str_field(new, "storageClassName");
    errors.add_messages("storageClassName", class, dns1123_subdomain(class));
    let capacity = new.get("capacity").and_then(|capacity| Quantity::from_value(capacity).ok());
    if let Some(capacity) = capacity.filter(|capacity| capacity.is_negative()) {
        errors.invalid("capacity", capacity.to_string(), "must be greater than or equal to 0");
    }
    if let Some(old) = old {
        // Compare exactly: an empty selector matches all nodes, and an absent one matches none.
        if new.get("nodeTopology") != old.get("nodeTopology") {
            errors.invalid("nodeTopology", new["nodeTopology"].clone(), IMMUTABLE_MESSAGE);
        }
        if !field_equals(new, old, "storageClassName") {
            errors.invalid("storageClassName", class, IMMUTABLE_MESSAGE);
        }
    }
    errors.finish()
}
