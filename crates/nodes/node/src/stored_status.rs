//! Detects that the API server's copy of a status differs from the one that the node last wrote.
//!
//! A write without a response can be applied after a later one, and other clients can change the status. The watch
//! shows both. Its objects are compared with the response to the last write instead of the request, because the server
//! and its webhooks can change a status, and a repeated write would not undo that.

use conditions::Condition as _;
use serde::Serialize;
use serde_json::Value;

/// A status write to which the API server has responded.
#[derive(Debug)]
pub(crate) struct AcknowledgedWrite {
    /// The status in the request, without its minor fields.
    sent: Value,
    /// The node's part of the status in the response.
    stored: Value,
    resource_version: Option<u64>,
}

impl AcknowledgedWrite {
    /// `resource_version` and `stored` are those of the response.
    pub(crate) fn new(sent: &Value, resource_version: Option<&str>, stored: &impl Serialize) -> Self {
        let sent = without_minor_fields(sent.clone());
        Self { stored: own_part(stored, &sent), sent, resource_version: parse_version(resource_version) }
    }

    /// Whether `status` needs no write of its own after this one.
    pub(crate) fn has_sent(&self, status: &Value) -> bool {
        self.sent == without_minor_fields(status.clone())
    }

    /// Whether an object from the watch is newer than this write, and differs in a field that the node writes.
    pub(crate) fn is_overwritten_by(&self, resource_version: Option<&str>, stored: &impl Serialize) -> bool {
        parse_version(resource_version) > self.resource_version && own_part(stored, &self.sent) != self.stored
    }
}

fn parse_version(resource_version: Option<&str>) -> Option<u64> {
    resource_version?.parse().ok()
}

fn own_part(stored: &impl Serialize, sent: &Value) -> Value {
    let stored = serde_json::to_value(stored).expect("a status has only string keys");
    select_fields(&without_minor_fields(stored), sent)
}

/// Returns the fields of `stored` that `sent` has too, and the conditions whose types it has.
fn select_fields(stored: &Value, sent: &Value) -> Value {
    let Some(fields) = sent.as_object() else { return stored.clone() };
    let find_stored = |sent: &Value| conditions::find(conditions::of_status(stored), sent.type_()).cloned();
    let select = |name: &str| match name {
        "conditions" => conditions::of_status(sent).iter().map(find_stored).collect(),
        _ => select_fields(&stored[name], &sent[name]),
    };
    fields.keys().map(|name| (name.clone(), select(name))).collect()
}

/// Removes the fields whose change alone causes no write: the times of conditions, and image IDs. The start or the
/// failure of a container follows each pull, and that write includes the ID.
fn without_minor_fields(mut status: Value) -> Value {
    for (list, field) in [
        ("conditions", "lastTransitionTime"),
        ("conditions", "lastHeartbeatTime"),
        ("initContainerStatuses", "imageID"),
        ("containerStatuses", "imageID"),
        ("ephemeralContainerStatuses", "imageID"),
    ] {
        let items = status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for item in items.filter_map(Value::as_object_mut) {
            item.remove(field);
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_newer_change_of_the_nodes_fields_overwrites_a_status() {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "1"});
        let sent = json!({"capacity": {"memory": "1024Ki"}, "conditions": [ready]});
        let status = |capacity: Value, conditions: Value| json!({"capacity": capacity, "conditions": conditions});
        let canonical = json!({"memory": "1Mi"});
        let write = AcknowledgedWrite::new(&sent, Some("9"), &status(canonical.clone(), json!([ready])));
        let unknown = json!([{"type": "Ready", "status": "Unknown"}]);
        for (version, stored, expected) in [
            ("10", status(canonical.clone(), json!([ready])), false),
            ("10", status(json!({"memory": "1Mi", "example.com/dongle": "1"}), json!([ready])), false),
            ("10", status(canonical.clone(), json!([{"type": "Other"}, {"type": "Ready", "status": "True"}])), false),
            ("8", status(canonical.clone(), unknown.clone()), false),
            ("10", status(canonical.clone(), unknown), true),
            ("10", status(canonical, json!([])), true),
            ("10", status(json!({"memory": "2Mi"}), json!([ready])), true),
            ("10", Value::Null, true),
        ] {
            assert_eq!(write.is_overwritten_by(Some(version), &stored), expected, "{stored} at {version}");
        }
    }
}
