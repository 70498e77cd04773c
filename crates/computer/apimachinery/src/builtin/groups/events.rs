//! Event, which is served in `v1` and `events.k8s.io/v1` and stored as `v1`.

use crate::builtin::common::columns::{name, string, wide};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int, is_empty, is_set, remove, set, text};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;
use crate::definition::{GroupVersionKind, PrinterColumn, Rules, StorageConversion};
use crate::status::FieldError;
use crate::table::translate_timestamp;
use crate::validation::qualified_name;
use jiff::Timestamp;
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
const MAX_MESSAGE: usize = 1024;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("events.k8s.io", "events.v1", "Event", "events", Namespaced)
            .short("ev")
            .fields(&[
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
            .kept_as(kept_as()),
    ]
}

/// Returns the conversion to the storage version, core `v1`.
pub(crate) fn kept_as() -> StorageConversion {
    StorageConversion {
        gvk: GroupVersionKind { group: String::new(), version: "v1".into(), kind: "Event".into() },
        keep: to_core,
        show: from_core,
    }
}

fn to_core(event: &mut Value) {
    set(event, "apiVersion", "v1");
    RENAMED_FIELDS.iter().for_each(|(newer, older)| rename(event, newer, older));
}

fn from_core(event: &mut Value) {
    set(event, "apiVersion", API_VERSION);
    RENAMED_FIELDS.iter().for_each(|(newer, older)| rename(event, older, newer));
}

fn rename(event: &mut Value, from: &str, to: &str) {
    if let Some(value) = event.as_object_mut().and_then(|event| event.remove(from)) {
        set(event, to, value);
    }
}

pub(crate) fn columns() -> Vec<PrinterColumn> {
    let mut named = wide(name());
    named.description = "Name of the event.".into();
    vec![
        string("Last Seen", "Time since this event was last seen.", |o, now| seen(&as_core(o), now, true)),
        string("Type", "Type of this event (Normal, Warning).", |o, _| text(o, "type").into()),
        string("Reason", "Machine-readable reason for the event.", |o, _| text(o, "reason").into()),
        string("Object", "The object that this event is about.", |o, _| {
            let object = &as_core(o)["involvedObject"];
            format!("{}/{}", text(object, "kind").to_lowercase(), text(object, "name")).into()
        }),
        wide(string("Subobject", "The part of the object.", |o, _| {
            text(&as_core(o)["involvedObject"], "fieldPath").into()
        })),
        wide(string("Source", "The component that reported this event.", |o, _| source(&as_core(o)).into())),
        string("Message", "Human-readable description of the event.", |o, _| {
            text(&as_core(o), "message").trim().into()
        }),
        wide(string("First Seen", "Time since this event was first seen.", |o, now| seen(&as_core(o), now, false))),
        wide(string("Count", "How often this event was seen.", |o, _| occurrences(&as_core(o)).to_string().into())),
        named,
    ]
}

/// Converts an Event of either group to core `v1`.
fn as_core(event: &Value) -> Cow<'_, Value> {
    if text(event, "apiVersion") != API_VERSION {
        return Cow::Borrowed(event);
    }
    let mut event = event.clone();
    to_core(&mut event);
    Cow::Owned(event)
}

fn seen(event: &Value, now: Timestamp, last: bool) -> Value {
    let first = if is_set(event, "firstTimestamp") { &event["firstTimestamp"] } else { &event["eventTime"] };
    let at = if !last {
        first
    } else if event["series"].is_object() {
        &event["series"]["lastObservedTime"]
    } else if is_set(event, "lastTimestamp") {
        &event["lastTimestamp"]
    } else {
        first
    };
    translate_timestamp(at, now).into()
}

fn source(event: &Value) -> String {
    let component = text(&event["source"], "component");
    if component.is_empty() {
        let (controller, instance) = (text(event, "reportingComponent"), text(event, "reportingInstance"));
        return [controller, instance].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ");
    }
    let host = text(&event["source"], "host");
    if host.is_empty() { component.to_owned() } else { format!("{component}, {host}") }
}

fn occurrences(event: &Value) -> i64 {
    int(&event["series"], "count").or_else(|| int(event, "count").filter(|count| *count > 0)).unwrap_or(1)
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common(&mut errors, new, "reportingComponent");
    errors.finish()
}

/// Validation shared by both groups. `reporter` is the name of the reporting controller field.
fn validate_common(errors: &mut Errors, event: &Value, reporter: &str) {
    let core_event = as_core(event);
    let namespace = text(&core_event["metadata"], "namespace");
    let involved = text(&core_event["involvedObject"], "namespace");
    // Events about cluster-scoped objects live in the default namespace.
    let agrees =
        if involved.is_empty() { matches!(namespace, "default" | "kube-system") } else { involved == namespace };
    if !agrees {
        errors.invalid("involvedObject.namespace", involved, "does not match event.namespace");
    }
    if !is_set(&core_event, "eventTime") {
        return;
    }
    let controller = text(&core_event, "reportingComponent");
    if controller.is_empty() {
        errors.required(reporter, "");
    } else {
        errors.each_invalid(reporter, controller, qualified_name(controller));
    }
    for field in ["reportingInstance", "action", "reason"] {
        let value = text(&core_event, field);
        if value.is_empty() {
            errors.required(field, "");
        } else if value.len() > MAX_FIELD_BYTES {
            errors.invalid(field, "", format!("can have at most {MAX_FIELD_BYTES} characters"));
        }
    }
    if text(&core_event, "message").len() > MAX_MESSAGE {
        errors.invalid("message", "", format!("can have at most {MAX_MESSAGE} characters"));
    }
}

fn validate_events_v1(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common(&mut errors, new, "reportingController");
    let Some(old) = old else {
        if !is_set(new, "eventTime") {
            errors.required("eventTime", "");
        }
        let type_ = text(new, "type");
        if !matches!(type_, "Normal" | "Warning") {
            errors.invalid("type", "", format!("has invalid value: {type_}"));
        }
        for (newer, older) in &RENAMED_FIELDS[..4] {
            if !is_empty(new, newer) && int(new, newer) != Some(0) {
                errors.invalid(older, "", "needs to be unset");
            }
        }
        return errors.finish();
    };
    // Only `metadata` and `series` are mutable.
    let immutable_part = |event: &Value| {
        let mut event = event.clone();
        ["apiVersion", "kind", "metadata", "series"].iter().for_each(|field| remove(&mut event, field));
        event
    };
    if let (Value::Object(now), Value::Object(before)) = (immutable_part(new), immutable_part(old)) {
        for field in now.keys().chain(before.keys().filter(|field| !now.contains_key(*field))) {
            errors.immutable(field, new, old, field);
        }
    }
    errors.finish()
}
