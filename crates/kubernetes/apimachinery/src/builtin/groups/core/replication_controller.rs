//! Defaults, validation and table columns for ReplicationController and PodTemplate.

use crate::builtin::common::columns::{
    format_labels, join_container_field, name_column, string_column, workload_columns,
};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, map_entries, object_field_mut, set_default, set_field,
};
use crate::builtin::groups::apps::RESTART_ALWAYS_ONLY;
use crate::builtin::groups::apps::printers;
use crate::builtin::groups::core::template;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use serde_json::{Map, Value, json};

pub(crate) const CONTROLLER: Rules =
    Rules { default: Some(default_controller), prepare: Some(prepare), validate: Some(validate) };
pub(crate) const POD_TEMPLATE: Rules =
    Rules { default: Some(default_template), prepare: None, validate: Some(validate_template) };

pub(crate) fn columns() -> Vec<PrinterColumn> {
    // Same as ReplicaSet, except that the selector is a plain label map.
    let mut columns = printers::replica_set_columns();
    columns.truncate(columns.len() - workload_columns().len());
    let [containers, images, mut selector] = workload_columns();
    selector.cell = crate::definition::Cell::Function(|object, _| format_labels(&object["spec"], "selector").into());
    columns.extend([containers, images, selector]);
    columns
}

pub(crate) fn template_columns() -> Vec<PrinterColumn> {
    // `containers` expects the template at `spec.template`.
    fn container_cell(object: &Value, field: &str) -> Value {
        join_container_field(&json!({"spec": {"template": object["template"]}}), field)
    }
    vec![
        name_column(),
        string_column("Containers", "Names of each container in the template.", |object, _| {
            container_cell(object, "name")
        }),
        string_column("Images", "Images referenced by each container in the template.", |object, _| {
            container_cell(object, "image")
        }),
        string_column("Pod Labels", "Labels of Pods created from the template.", |object, _| {
            format_labels(&object["template"]["metadata"], "labels").into()
        }),
    ]
}

fn default_controller(controller: &mut Value) {
    let labels = controller["spec"]["template"]["metadata"]["labels"].clone();
    let has_labels = labels.as_object().is_some_and(|labels| !labels.is_empty());
    if let Some(metadata) =
        object_field_mut(controller, "metadata").filter(|metadata| has_labels && is_empty(metadata, "labels"))
    {
        set_field(metadata, "labels", labels.clone());
    }
    let Some(spec) = object_field_mut(controller, "spec") else {
        return;
    };
    set_default(spec, "replicas", 1);
    if has_labels && is_empty(spec, "selector") {
        set_field(spec, "selector", labels);
    }
    if is_set(spec, "template") {
        template::apply_defaults(spec);
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"replicas": 0}));
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.check_non_negative("spec.minReadySeconds", int_field(spec, "minReadySeconds"));
    if is_empty(spec, "selector") {
        errors.required("spec.selector", "");
    }
    errors.check_non_negative("spec.replicas", int_field(spec, "replicas"));
    if !is_set(spec, "template") {
        errors.required("spec.template", "");
        return errors.finish();
    }
    let labels = &spec["template"]["metadata"]["labels"];
    if !map_entries(spec, "selector").all(|(key, value)| labels.get(key) == Some(value)) {
        let labels = if labels.is_null() { Value::Object(Map::new()) } else { labels.clone() };
        errors.invalid("spec.template.metadata.labels", labels, "`selector` does not match template `labels`");
    }
    template::validate(&mut errors, spec, RESTART_ALWAYS_ONLY, "ReplicationController");
    errors.finish()
}

fn default_template(object: &mut Value) {
    template::apply_defaults(object);
}

fn validate_template(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["template"]["spec"];
    crate::builtin::groups::core::pod::spec::validate(&mut errors, spec, "template.spec");
    if !list_field(spec, "ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden("template.spec.ephemeralContainers", detail);
    }
    errors.finish()
}
