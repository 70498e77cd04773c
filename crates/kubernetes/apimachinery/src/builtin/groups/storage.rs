//! `storage.k8s.io/v1`: StorageClass, VolumeAttributesClass, VolumeAttachment and the CSI kinds.

pub(crate) mod csi;

use crate::builtin::common::columns::{age_column, boolean_column, name_column, string_column};
use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::value::{
    bool_field, field_equals, is_empty, is_set, list_field, map_entries, set_default_str, set_field, str_field,
};
use crate::builtin::kind::Kind;
use crate::definition::Scope::{Cluster, Namespaced};
use crate::definition::{Cell, PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_subdomain, label_value, qualified_name};
use serde_json::{Value, json};

const CLASS: Rules = Rules { default: Some(default_class), prepare: None, validate: Some(validate_class) };
const ATTRIBUTES_CLASS: Rules = Rules { default: None, prepare: None, validate: Some(validate_attributes) };
const ATTACHMENT: Rules =
    Rules { default: None, prepare: Some(prepare_attachment), validate: Some(validate_attachment) };

/// Maximum parameters per class.
const MAX_PARAMETERS: usize = 512;
/// Maximum total size of parameters or attachment metadata, in bytes.
const MAX_MAP_BYTES: usize = 256 * 1024;
/// Annotations that mark the default StorageClass.
const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("storage.k8s.io", "storage.v1", name, plural, scope);
    vec![
        kind("CSIDriver", "csidrivers", Cluster).columns(csi::driver_columns()).rules(csi::DRIVER),
        kind("CSINode", "csinodes", Cluster).columns(csi::node_columns()).rules(csi::NODE),
        kind("CSIStorageCapacity", "csistoragecapacities", Namespaced)
            .columns(csi::capacity_columns())
            .rules(csi::CAPACITY),
        kind("StorageClass", "storageclasses", Cluster).short_name("sc").columns(class_columns()).rules(CLASS),
        kind("VolumeAttachment", "volumeattachments", Cluster)
            .status_subresource()
            .columns(attachment_columns())
            .rules(ATTACHMENT),
        kind("VolumeAttributesClass", "volumeattributesclasses", Cluster)
            .short_name("vac")
            .columns(attributes_class_columns())
            .rules(ATTRIBUTES_CLASS),
    ]
}

fn class_columns() -> Vec<PrinterColumn> {
    let mut class_name_column = name_column();
    class_name_column.cell = Cell::Function(|object, _| {
        let annotations = &object["metadata"]["annotations"];
        let is_default =
            DEFAULT_CLASS_ANNOTATIONS.iter().any(|annotation| str_field(annotations, annotation) == "true");
        let suffix = if is_default { " (default)" } else { "" };
        format!("{}{suffix}", str_field(&object["metadata"], "name")).into()
    });
    vec![
        class_name_column,
        string_column("Provisioner", "The provisioner of this class.", |object, _| {
            str_field(object, "provisioner").into()
        }),
        string_column("ReclaimPolicy", "How a volume is reclaimed after its claim is deleted.", |object, _| {
            cell_or_default(str_field(object, "reclaimPolicy"), "Delete")
        }),
        string_column("VolumeBindingMode", "When volumes are provisioned and bound.", |object, _| {
            cell_or_default(str_field(object, "volumeBindingMode"), "Immediate")
        }),
        boolean_column("AllowVolumeExpansion", "Whether volumes may grow.", |object, _| {
            bool_field(object, "allowVolumeExpansion").into()
        }),
        age_column(),
    ]
}

fn attributes_class_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("DriverName", "Name of the CSI driver.", |object, _| str_field(object, "driverName").into()),
        age_column(),
    ]
}

fn attachment_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Attacher", "The driver that attaches the volume.", |object, _| {
            str_field(&object["spec"], "attacher").into()
        }),
        string_column("PV", "The volume.", |object, _| {
            str_field(&object["spec"]["source"], "persistentVolumeName").into()
        }),
        string_column("Node", "The node that the volume is attached to.", |object, _| {
            str_field(&object["spec"], "nodeName").into()
        }),
        boolean_column("Attached", "Whether the volume is attached.", |object, _| {
            bool_field(&object["status"], "attached").into()
        }),
        age_column(),
    ]
}

fn cell_or_default(value: &str, fallback: &str) -> Value {
    if value.is_empty() { fallback.into() } else { value.into() }
}

fn default_class(class: &mut Value) {
    set_default_str(class, "reclaimPolicy", "Delete");
    set_default_str(class, "volumeBindingMode", "Immediate");
}

fn validate_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_provisioner(&mut errors, new, "provisioner");
    validate_parameters(&mut errors, new);
    let policy = str_field(new, "reclaimPolicy");
    if !matches!(policy, "Delete" | "Retain") {
        errors.unsupported("reclaimPolicy", policy, &["Delete", "Retain"]);
    }
    for (i, term) in list_field(new, "allowedTopologies").iter().enumerate() {
        validate_topology_term(&mut errors, term, &format!("allowedTopologies[{i}]"));
    }
    if let Some(old) = old {
        forbid_updates(&mut errors, new, old, &["parameters", "provisioner", "reclaimPolicy"]);
        errors.check_immutable("volumeBindingMode", new, old, "volumeBindingMode");
    }
    errors.finish()
}

fn validate_provisioner(errors: &mut Errors, class: &Value, field: &str) {
    let name = str_field(class, field);
    if name.is_empty() {
        errors.required(field, "");
    } else {
        errors.add_messages(field, name, qualified_name(&name.to_lowercase()));
    }
}

fn validate_parameters(errors: &mut Errors, class: &Value) {
    if map_entries(class, "parameters").count() > MAX_PARAMETERS {
        errors.too_long("parameters", MAX_PARAMETERS);
        return;
    }
    if map_entries(class, "parameters").any(|(name, _)| name.is_empty()) {
        errors.invalid("parameters", "", "field can not be empty.");
    }
    if map_size_bytes(class, "parameters") > MAX_MAP_BYTES {
        errors.too_long("parameters", MAX_MAP_BYTES);
    }
}

fn map_size_bytes(object: &Value, field: &str) -> usize {
    map_entries(object, field).map(|(name, value)| name.len() + value.as_str().map_or(0, str::len)).sum()
}

fn validate_topology_term(errors: &mut Errors, term: &Value, path: &str) {
    for (i, expression) in list_field(term, "matchLabelExpressions").iter().enumerate() {
        let path = format!("{path}.matchLabelExpressions[{i}]");
        let (key, values) = (str_field(expression, "key"), list_field(expression, "values"));
        if values.is_empty() {
            errors.required(&format!("{path}.values"), "");
        }
        for (j, value) in values.iter().filter_map(Value::as_str).enumerate() {
            errors.add_messages(&format!("{path}.values[{j}]"), value, label_value(value));
        }
        errors.add_messages(&format!("{path}.key"), key, qualified_name(key));
    }
}

/// These fields are immutable because existing volumes were provisioned with them.
fn forbid_updates(errors: &mut Errors, new: &Value, old: &Value, fields: &[&str]) {
    for field in fields.iter().filter(|field| !field_equals(new, old, field)) {
        errors.forbidden(field, format!("updates to {field} are forbidden."));
    }
}

fn validate_attributes(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_provisioner(&mut errors, new, "driverName");
    validate_parameters(&mut errors, new);
    if is_empty(new, "parameters") {
        errors.required("parameters", "must contain at least one key/value pair");
    }
    if let Some(old) = old {
        forbid_updates(&mut errors, new, old, &["driverName", "parameters"]);
    }
    errors.finish()
}

fn prepare_attachment(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"attached": false}));
    }
}

fn validate_attachment(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    csi::validate_driver_name(&mut errors, str_field(spec, "attacher"), "spec.attacher");
    let source = &spec["source"];
    let volume_name = str_field(source, "persistentVolumeName");
    let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (is_set(source, "inlineVolumeSpec"), is_set(source, "persistentVolumeName")) {
        (false, false) => errors.required("spec.source", detail),
        (true, true) => errors.forbidden("spec.source", detail),
        (false, true) if volume_name.is_empty() => {
            errors.required("spec.source.persistentVolumeName", "must specify non empty persistentVolumeName");
        }
        (false, true) => {
            errors.add_messages("spec.source.persistentVolumeName", volume_name, dns1123_subdomain(volume_name));
        }
        (true, false) => {}
    }
    let node_name = str_field(spec, "nodeName");
    errors.add_messages("spec.nodeName", node_name, dns1123_subdomain(node_name));
    if map_size_bytes(&new["status"], "attachmentMetadata") > MAX_MAP_BYTES {
        errors.too_long("status.attachmentMetadata", MAX_MAP_BYTES);
    }
    if old.is_some_and(|old| old["spec"] != *spec) {
        errors.invalid("spec", spec.clone(), IMMUTABLE_MESSAGE);
    }
    errors.finish()
}
