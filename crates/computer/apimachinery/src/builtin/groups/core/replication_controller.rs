//! Defaults, validation and table columns for ReplicationController and PodTemplate.

use crate::builtin::common::columns::{containers, labels, name, string, workload};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, entries, existing, int, is_empty, is_set, list, set};
use crate::builtin::groups::apps::ALWAYS;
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
    let mut columns = printers::replica_set();
    columns.truncate(columns.len() - workload().len());
    let [containers, images, mut selector] = workload();
    selector.cell = crate::definition::Cell::Function(|o, _| labels(&o["spec"], "selector").into());
    columns.extend([containers, images, selector]);
    columns
}

pub(crate) fn template_columns() -> Vec<PrinterColumn> {
    // `containers` expects the template at `spec.template`.
    fn container_cell(object: &Value, field: &str) -> Value {
        containers(&json!({"spec": {"template": object["template"]}}), field)
    }
    vec![
        name(),
        string("Containers", "Names of each container in the template.", |o, _| container_cell(o, "name")),
        string("Images", "Images referenced by each container in the template.", |o, _| container_cell(o, "image")),
        string("Pod Labels", "Labels of Pods created from the template.", |o, _| {
            labels(&o["template"]["metadata"], "labels").into()
        }),
    ]
}

fn default_controller(controller: &mut Value) {
    let labels = controller["spec"]["template"]["metadata"]["labels"].clone();
    let labelled = labels.as_object().is_some_and(|labels| !labels.is_empty());
    if let Some(metadata) = existing(controller, "metadata").filter(|metadata| labelled && is_empty(metadata, "labels"))
    {
        set(metadata, "labels", labels.clone());
    }
    let Some(spec) = existing(controller, "spec") else {
        return;
    };
    default(spec, "replicas", 1);
    if labelled && is_empty(spec, "selector") {
        set(spec, "selector", labels);
    }
    if is_set(spec, "template") {
        template::default(spec);
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"replicas": 0}));
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.non_negative("spec.minReadySeconds", int(spec, "minReadySeconds"));
    if is_empty(spec, "selector") {
        errors.required("spec.selector", "");
    }
    errors.non_negative("spec.replicas", int(spec, "replicas"));
    if !is_set(spec, "template") {
        errors.required("spec.template", "");
        return errors.finish();
    }
    let labels = &spec["template"]["metadata"]["labels"];
    if !entries(spec, "selector").all(|(key, value)| labels.get(key) == Some(value)) {
        let labels = if labels.is_null() { Value::Object(Map::new()) } else { labels.clone() };
        errors.invalid("spec.template.metadata.labels", labels, "`selector` does not match template `labels`");
    }
    template::validate(&mut errors, spec, ALWAYS, "ReplicationController");
    errors.finish()
}

fn default_template(object: &mut Value) {
    template::default(object);
}

fn validate_template(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["template"]["spec"];
    crate::builtin::groups::core::pod::spec::validate(&mut errors, spec, "template.spec");
    if !list(spec, "ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden("template.spec.ephemeralContainers", detail);
    }
    errors.finish()
}
