//! Events, of `v1` and of `events.k8s.io`: kept as the former, shown as either.

use super::columns::{name, string, wide};
use super::errors::Errors;
use super::value::{int, is_empty, is_set, remove, set, text};
use crate::definition::{GroupVersionKind, KeptAs, PrinterColumn, Rules};
use crate::status::FieldError;
use crate::table::translate_timestamp;
use crate::validation::qualified_name;
use jiff::Timestamp;
use serde_json::Value;
use std::borrow::Cow;

pub(super) const EVENT: Rules = Rules { default: None, prepare: None, validate: Some(validate) };
/// Of `events.k8s.io`, which insists on more.
pub(super) const NEWER: Rules = Rules { default: None, prepare: None, validate: Some(validate_newer) };

const NEWER_VERSION: &str = "events.k8s.io/v1";
/// What the fields of `events.k8s.io` are called in `v1`.
const NAMES: [(&str, &str); 7] = [
    ("deprecatedCount", "count"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedSource", "source"),
    ("note", "message"),
    ("regarding", "involvedObject"),
    ("reportingController", "reportingComponent"),
];
/// Longest words of an Event, bytes.
const MAX_WORD: usize = 128;
/// Longest message of an Event, bytes.
const MAX_MESSAGE: usize = 1024;

/// How an Event of `events.k8s.io` is kept: as one of `v1`.
pub(super) fn kept_as() -> KeptAs {
    KeptAs { gvk: GroupVersionKind { group: String::new(), version: "v1".into(), kind: "Event".into() }, keep, show }
}

fn keep(event: &mut Value) {
    set(event, "apiVersion", "v1");
    NAMES.iter().for_each(|(newer, older)| rename(event, newer, older));
}

fn show(event: &mut Value) {
    set(event, "apiVersion", NEWER_VERSION);
    NAMES.iter().for_each(|(newer, older)| rename(event, older, newer));
}

fn rename(event: &mut Value, from: &str, to: &str) {
    if let Some(value) = event.as_object_mut().and_then(|event| event.remove(from)) {
        set(event, to, value);
    }
}

pub(super) fn columns() -> Vec<PrinterColumn> {
    let mut named = wide(name());
    named.description = "Name of the event.".into();
    vec![
        string("Last Seen", "Time since this event was last seen.", |o, now| seen(&kept(o), now, true)),
        string("Type", "Type of this event (Normal, Warning).", |o, _| text(o, "type").into()),
        string("Reason", "Why what happened, as a word.", |o, _| text(o, "reason").into()),
        string("Object", "The object that this event is about.", |o, _| {
            let object = &kept(o)["involvedObject"];
            format!("{}/{}", text(object, "kind").to_lowercase(), text(object, "name")).into()
        }),
        wide(string("Subobject", "The part of the object.", |o, _| {
            text(&kept(o)["involvedObject"], "fieldPath").into()
        })),
        wide(string("Source", "Who reports this event.", |o, _| source(&kept(o)).into())),
        string("Message", "What happened, for people.", |o, _| text(&kept(o), "message").trim().into()),
        wide(string("First Seen", "Time since this event was first seen.", |o, now| seen(&kept(o), now, false))),
        wide(string("Count", "How often this event was seen.", |o, _| times(&kept(o)).to_string().into())),
        named,
    ]
}

/// An Event in the form that is kept.
fn kept(event: &Value) -> Cow<'_, Value> {
    if text(event, "apiVersion") != NEWER_VERSION {
        return Cow::Borrowed(event);
    }
    let mut event = event.clone();
    keep(&mut event);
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

fn times(event: &Value) -> i64 {
    int(&event["series"], "count").or_else(|| int(event, "count").filter(|count| *count > 0)).unwrap_or(1)
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    common(&mut errors, new, "reportingComponent");
    errors.finish()
}

/// What holds for an Event in either form; `reporter` is the field that says who reports it.
fn common(errors: &mut Errors, event: &Value, reporter: &str) {
    let kept = kept(event);
    let namespace = text(&kept["metadata"], "namespace");
    let involved = text(&kept["involvedObject"], "namespace");
    // Events about cluster-scoped objects live in the default namespace.
    let agrees =
        if involved.is_empty() { matches!(namespace, "default" | "kube-system") } else { involved == namespace };
    if !agrees {
        errors.invalid("involvedObject.namespace", involved, "does not match event.namespace");
    }
    if !is_set(&kept, "eventTime") {
        return;
    }
    let controller = text(&kept, "reportingComponent");
    if controller.is_empty() {
        errors.required(reporter, "");
    } else {
        errors.each_invalid(reporter, controller, qualified_name(controller));
    }
    for field in ["reportingInstance", "action", "reason"] {
        let word = text(&kept, field);
        if word.is_empty() {
            errors.required(field, "");
        } else if word.len() > MAX_WORD {
            errors.invalid(field, "", format!("can have at most {MAX_WORD} characters"));
        }
    }
    if text(&kept, "message").len() > MAX_MESSAGE {
        errors.invalid("message", "", format!("can have at most {MAX_MESSAGE} characters"));
    }
}

fn validate_newer(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    common(&mut errors, new, "reportingController");
    let Some(old) = old else {
        if !is_set(new, "eventTime") {
            errors.required("eventTime", "");
        }
        let type_ = text(new, "type");
        if !matches!(type_, "Normal" | "Warning") {
            errors.invalid("type", "", format!("has invalid value: {type_}"));
        }
        for (newer, older) in &NAMES[..4] {
            if !is_empty(new, newer) && int(new, newer) != Some(0) {
                errors.invalid(older, "", "needs to be unset");
            }
        }
        return errors.finish();
    };
    // Once told, an event only repeats itself.
    let told = |event: &Value| {
        let mut event = event.clone();
        ["apiVersion", "kind", "metadata", "series"].iter().for_each(|field| remove(&mut event, field));
        event
    };
    if let (Value::Object(now), Value::Object(before)) = (told(new), told(old)) {
        for field in now.keys().chain(before.keys().filter(|field| !now.contains_key(*field))) {
            errors.immutable(field, new, old, field);
        }
    }
    errors.finish()
}
