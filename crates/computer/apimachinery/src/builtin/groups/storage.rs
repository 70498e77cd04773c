//! `storage.k8s.io/v1`: StorageClass, VolumeAttributesClass, VolumeAttachment and the CSI kinds.

pub(crate) mod csi;

use crate::builtin::common::columns::{age, boolean, name, string};
use crate::builtin::common::errors::{Errors, IMMUTABLE};
use crate::builtin::common::value::{default_text, entries, flag, is_empty, is_set, list, same, set, text};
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
const MAX_SIZE: usize = 256 * 1024;
/// Annotations that mark the default StorageClass.
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("storage.k8s.io", "storage.v1", name, plural, scope);
    vec![
        kind("CSIDriver", "csidrivers", Cluster).columns(csi::driver_columns()).rules(csi::DRIVER),
        kind("CSINode", "csinodes", Cluster).columns(csi::node_columns()).rules(csi::NODE),
        kind("CSIStorageCapacity", "csistoragecapacities", Namespaced)
            .columns(csi::capacity_columns())
            .rules(csi::CAPACITY),
        kind("StorageClass", "storageclasses", Cluster).short("sc").columns(class_columns()).rules(CLASS),
        kind("VolumeAttachment", "volumeattachments", Cluster).status().columns(attachment_columns()).rules(ATTACHMENT),
        kind("VolumeAttributesClass", "volumeattributesclasses", Cluster)
            .short("vac")
            .columns(attributes_class_columns())
            .rules(ATTRIBUTES_CLASS),
    ]
}

fn class_columns() -> Vec<PrinterColumn> {
    let mut named = name();
    named.cell = Cell::Function(|o, _| {
        let annotations = &o["metadata"]["annotations"];
        let marked = DEFAULT_CLASS.iter().any(|annotation| text(annotations, annotation) == "true");
        let mark = if marked { " (default)" } else { "" };
        format!("{}{mark}", text(&o["metadata"], "name")).into()
    });
    vec![
        named,
        string("Provisioner", "The provisioner of this class.", |o, _| text(o, "provisioner").into()),
        string("ReclaimPolicy", "How a volume is reclaimed after its claim is deleted.", |o, _| {
            or_else(text(o, "reclaimPolicy"), "Delete")
        }),
        string("VolumeBindingMode", "When volumes are provisioned and bound.", |o, _| {
            or_else(text(o, "volumeBindingMode"), "Immediate")
        }),
        boolean("AllowVolumeExpansion", "Whether volumes may grow.", |o, _| flag(o, "allowVolumeExpansion").into()),
        age(),
    ]
}

fn attributes_class_columns() -> Vec<PrinterColumn> {
    vec![name(), string("DriverName", "Name of the CSI driver.", |o, _| text(o, "driverName").into()), age()]
}

fn attachment_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Attacher", "The driver that attaches the volume.", |o, _| text(&o["spec"], "attacher").into()),
        string("PV", "The volume.", |o, _| text(&o["spec"]["source"], "persistentVolumeName").into()),
        string("Node", "The node that the volume is attached to.", |o, _| text(&o["spec"], "nodeName").into()),
        boolean("Attached", "Whether the volume is attached.", |o, _| flag(&o["status"], "attached").into()),
        age(),
    ]
}

fn or_else(value: &str, fallback: &str) -> Value {
    if value.is_empty() { fallback.into() } else { value.into() }
}

fn default_class(class: &mut Value) {
    default_text(class, "reclaimPolicy", "Delete");
    default_text(class, "volumeBindingMode", "Immediate");
}

fn validate_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    provisioner(&mut errors, new, "provisioner");
    parameters(&mut errors, new);
    let policy = text(new, "reclaimPolicy");
    if !matches!(policy, "Delete" | "Retain") {
        errors.unsupported("reclaimPolicy", policy, &["Delete", "Retain"]);
    }
    for (i, term) in list(new, "allowedTopologies").iter().enumerate() {
        topology(&mut errors, term, &format!("allowedTopologies[{i}]"));
    }
    if let Some(old) = old {
        forbid_updates(&mut errors, new, old, &["parameters", "provisioner", "reclaimPolicy"]);
        errors.immutable("volumeBindingMode", new, old, "volumeBindingMode");
    }
    errors.finish()
}

fn provisioner(errors: &mut Errors, class: &Value, field: &str) {
    let name = text(class, field);
    if name.is_empty() {
        errors.required(field, "");
    } else {
        errors.each_invalid(field, name, qualified_name(&name.to_lowercase()));
    }
}

fn parameters(errors: &mut Errors, class: &Value) {
    if entries(class, "parameters").count() > MAX_PARAMETERS {
        errors.too_long("parameters", MAX_PARAMETERS);
        return;
    }
    if entries(class, "parameters").any(|(name, _)| name.is_empty()) {
        errors.invalid("parameters", "", "field can not be empty.");
    }
    if size(class, "parameters") > MAX_SIZE {
        errors.too_long("parameters", MAX_SIZE);
    }
}

fn size(object: &Value, field: &str) -> usize {
    entries(object, field).map(|(name, value)| name.len() + value.as_str().map_or(0, str::len)).sum()
}

fn topology(errors: &mut Errors, term: &Value, path: &str) {
    for (i, expression) in list(term, "matchLabelExpressions").iter().enumerate() {
        let path = format!("{path}.matchLabelExpressions[{i}]");
        let (key, values) = (text(expression, "key"), list(expression, "values"));
        if values.is_empty() {
            errors.required(&format!("{path}.values"), "");
        }
        for (j, value) in values.iter().filter_map(Value::as_str).enumerate() {
            errors.each_invalid(&format!("{path}.values[{j}]"), value, label_value(value));
        }
        errors.each_invalid(&format!("{path}.key"), key, qualified_name(key));
    }
}

/// These fields are immutable because existing volumes were provisioned with them.
fn forbid_updates(errors: &mut Errors, new: &Value, old: &Value, fields: &[&str]) {
    for field in fields.iter().filter(|field| !same(new, old, field)) {
        errors.forbidden(field, format!("updates to {field} are forbidden."));
    }
}

fn validate_attributes(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    provisioner(&mut errors, new, "driverName");
    parameters(&mut errors, new);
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
        set(new, "status", json!({"attached": false}));
    }
}

fn validate_attachment(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    csi::driver_name(&mut errors, text(spec, "attacher"), "spec.attacher");
    let source = &spec["source"];
    let volume = text(source, "persistentVolumeName");
    let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (is_set(source, "inlineVolumeSpec"), is_set(source, "persistentVolumeName")) {
        (false, false) => errors.required("spec.source", detail),
        (true, true) => errors.forbidden("spec.source", detail),
        (false, true) if volume.is_empty() => {
            errors.required("spec.source.persistentVolumeName", "must specify non empty persistentVolumeName");
        }
        (false, true) => {
            errors.each_invalid("spec.source.persistentVolumeName", volume, dns1123_subdomain(volume));
        }
        (true, false) => {}
    }
    let node = text(spec, "nodeName");
    errors.each_invalid("spec.nodeName", node, dns1123_subdomain(node));
    if size(&new["status"], "attachmentMetadata") > MAX_SIZE {
        errors.too_long("status.attachmentMetadata", MAX_SIZE);
    }
    if old.is_some_and(|old| old["spec"] != *spec) {
        errors.invalid("spec", spec.clone(), IMMUTABLE);
    }
    errors.finish()
}
