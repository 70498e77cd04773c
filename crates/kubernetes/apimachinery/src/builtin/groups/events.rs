//! Event, which is served in `v1` and `events.k8s.io/v1` and stored as `v1`.

use crate::builtin::common::columns::{name_column, string_column, wide_only};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, is_empty, is_set, remove_field, set_field, str_field};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;
use crate::definition::{GroupVersionKind, PrinterColumn, Rules, StorageConversion};
use crate::status::FieldError;
use crate::table::translate_timestamp;
use crate::validation::qualified_name;
use serde_json::Value;
use std::borrow::Cow;

pub(crate) const EVENT: Rules = Rules { default: None, prepare: None, validate: Some(validate) };
/// The stricter rules of `events.k8s.io`.
pub(crate) const EVENTS_V1: Rules = Rules { default: None, prepare: None, validate: Some(validate_events_v1) };

const API_VERSION: &str = "events.k8s.io/v1";
/// Renamed fields: `(events.k8s.io name, core name)`.
const RENAMED_FIELDS: [(&str, &str); 7] = [
    ("deprecatedCount", "count"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedSource", "source"),
    ("note", "message"),
    ("regarding", "involvedObject"),
    ("reportingController", "reportingComponent"),
];
/// Maximum length of `reportingInstance`, `action` and `reason`.
const MAX_FIELD_BYTES: usize = 128;
/// Maximum length of the message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("events.k8s.io", "events.v1", "Event", "events", Namespaced)
            .short_name("ev")
            .selectable_fields(&[
                "reason",
                "regarding.kind",
                "regarding.namespace",
                "regarding.name",
                "regarding.uid",
                "regarding.apiVersion",
                "regarding.resourceVersion",
                "regarding.fieldPath",
                "reportingController",
                "type",
            ])
            .columns(columns())
            .rules(EVENTS_V1)
            .stored_as(storage_conversion()),
    ]
}

/// Returns the conversions to (`keep`) and from (`show`) the storage version, core `v1`.
pub(crate) fn storage_conversion() -> StorageConversion {
    StorageConversion {
        gvk: GroupVersionKind { group: String::new(), version: "v1".into(), kind: "Event".into() },
        keep: to_core,
        show: from_core,
    }
}

fn to_core(event: &mut Value) {
    set_field(event, "apiVersion", "v1");
    RENAMED_FIELDS.iter().for_each(|(events_field, core_field)| rename_field(event, events_field, core_field));
}

fn from_core(event: &mut Value) {
    set_field(event, "apiVersion", API_VERSION);
    RENAMED_FIELDS.iter().for_each(|(events_field, core_field)| rename_field(event, core_field, events_field));
}

fn rename_field(event: &mut Value, from: &str, to: &str) {
    if let Some(value) = event.as_object_mut().and_then(|event| event.remove(from)) {
        set_field(event, to, value);
    }
}

pub(crate) fn columns() -> Vec<PrinterColumn> {
    let mut event_name_column = wide_only(name_column());
    event_name_column.description = "Name of the event.".into();
    vec![
        string_column("Last Seen", "Time since this event was last seen.", |object, now| {
            translate_timestamp(last_seen(&as_core(object)), now).into()
        }),
        string_column("Type", "Type of this event (Normal, Warning).", |object, _| str_field(object, "type").into()),
        string_column("Reason", "Machine-readable reason for the event.", |object, _| {
            str_field(object, "reason").into()
        }),
        string_column("Object", "The object that this event is about.", |object, _| {
            let involved = &as_core(object)["involvedObject"];
            format!("{}/{}", str_field(involved, "kind").to_lowercase(), str_field(involved, "name")).into()
        }),
        wide_only(string_column("Subobject", "The part of the object.", |object, _| {
            str_field(&as_core(object)["involvedObject"], "fieldPath").into()
        })),
        wide_only(string_column("Source", "The component that reported this event.", |object, _| {
            format_source(&as_core(object)).into()
        })),
        string_column("Message", "Human-readable description of the event.", |object, _| {
            str_field(&as_core(object), "message").trim().into()
        }),
        wide_only(string_column("First Seen", "Time since this event was first seen.", |object, now| {
            translate_timestamp(first_seen(&as_core(object)), now).into()
        })),
        wide_only(string_column("Count", "How often this event was seen.", |object, _| {
            occurrence_count(&as_core(object)).to_string().into()
        })),
        event_name_column,
    ]
}

/// Converts an Event of either group to core `v1`.
fn as_core(event: &Value) -> Cow<'_, Value> {
    if str_field(event, "apiVersion") != API_VERSION {
        return Cow::Borrowed(event);
    }
    let mut event = event.clone();
    to_core(&mut event);
    Cow::Owned(event)
}

fn first_seen(event: &Value) -> &Value {
    if is_set(event, "firstTimestamp") { &event["firstTimestamp"] } else { &event["eventTime"] }
}

fn last_seen(event: &Value) -> &Value {
    if event["series"].is_object() {
        &event["series"]["lastObservedTime"]
    } else if is_set(event, "lastTimestamp") {
        &event["lastTimestamp"]
    } else {
        first_seen(event)
    }
}

fn format_source(event: &Value) -> String {
    let component = str_field(&event["source"], "component");
    if component.is_empty() {
        let (controller, instance) = (str_field(event, "reportingComponent"), str_field(event, "reportingInstance"));
        return [controller, instance].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ");
    }
    let host = str_field(&event["source"], "host");
    if host.is_empty() { component.to_owned() } else { format!("{component}, {host}") }
}

fn occurrence_count(event: &Value) -> i64 {
    int_field(&event["series"], "count").or_else(|| int_field(event, "count").filter(|count| *count > 0)).unwrap_or(1)
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common(&mut errors, new, "reportingComponent");
    errors.finish()
}

/// Validation shared by both groups. `controller_field` is the name of the reporting controller field.
fn validate_common(errors: &mut Errors, event: &Value, controller_field: &str) {
    let core_event = as_core(event);
    let namespace = str_field(&core_event["metadata"], "namespace");
    let involved_namespace = str_field(&core_event["involvedObject"], "namespace");
    // Events about cluster-scoped objects live in the default namespace.
    let namespace_matches = if involved_namespace.is_empty() {
        matches!(namespace, "default" | "kube-system")
    } else {
        involved_namespace == namespace
    };
    if !namespace_matches {
        errors.invalid("involvedObject.namespace", involved_namespace, "does not match event.namespace");
    }
    if !is_set(&core_event, "eventTime") {
        return;
    }
    let controller = str_field(&core_event, "reportingComponent");
    if controller.is_empty() {
        errors.required(controller_field, "");
    } else {
        errors.add_messages(controller_field, controller, qualified_name(controller));
    }
    for field in ["reportingInstance", "action", "reason"] {
        let value = str_field(&core_event, field);
        if value.is_empty() {
            errors.required(field, "");
        } else if value.len() > MAX_FIELD_BYTES {
            errors.invalid(field, "", format!("can have at most {MAX_FIELD_BYTES} characters"));
        }
    }
    if str_field(&core_event, "message").len() > MAX_MESSAGE_BYTES {
        errors.invalid("message", "", format!("can have at most {MAX_MESSAGE_BYTES} characters"));
    }
}

fn validate_events_v1(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common(&mut errors, new, "reportingController");
    let Some(old) = old else {
        if !is_set(new, "eventTime") {
            errors.required("eventTime", "");
        }
        let type_ = str_field(new, "type");
        if !matches!(type_, "Normal" | "Warning") {
            errors.invalid("type", "", format!("has invalid value: {type_}"));
        }
        // The first four are the `deprecated*` fields.
        for (events_field, core_field) in &RENAMED_FIELDS[..4] {
            if !is_empty(new, events_field) && int_field(new, events_field) != Some(0) {
                errors.invalid(core_field, "", "needs to be unset");
            }
        }
        return errors.finish();
    };
    // Only `metadata` and `series` are mutable.
    let immutable_part = |event: &Value| {
        let mut event = event.clone();
        ["apiVersion", "kind", "metadata", "series"].iter().for_each(|field| remove_field(&mut event, field));
        event
    };
    if let (Value::Object(new_fields), Value::Object(old_fields)) = (immutable_part(new), immutable_part(old)) {
        for field in new_fields.keys().chain(old_fields.keys().filter(|field| !new_fields.contains_key(*field))) {
            errors.check_immutable(field, new, old, field);
        }
    }
    errors.finish()
}
