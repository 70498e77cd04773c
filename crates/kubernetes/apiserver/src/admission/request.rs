//! Builds the AdmissionRequest that webhooks and CEL expressions receive.

use super::Review;
use apimachinery::definition::{GroupVersionKind, ResourceDefinition};
use serde_json::{Map, Value, json};

impl Review<'_> {
    /// The request without `uid`, `object` and `oldObject`. `matched_kind` is the version that the recipient matched.
    pub(crate) fn request(&self, object: Option<&Value>, matched_kind: &ResourceDefinition) -> Value {
        let request_kind = self.gvk(object);
        // A subresource with its own kind, such as Scale, is not converted.
        let kind = if request_kind == self.kind.gvk { &matched_kind.gvk } else { &request_kind };
        let mut request = json!({
            "kind": kind_json(kind),
            "resource": resource_json(matched_kind),
            "requestKind": kind_json(&request_kind),
            "requestResource": resource_json(self.kind),
            "operation": self.operation.as_str(),
            "userInfo": self.user_info(),
            "dryRun": self.dry_run,
            "options": self.options,
        });
        let optional_fields = [
            ("subResource", self.subresource.unwrap_or_default()),
            ("requestSubResource", self.subresource.unwrap_or_default()),
            ("name", self.name),
            ("namespace", self.namespace_name()),
        ];
        for (field, value) in optional_fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            request[field] = value.into();
        }
        request
    }

    /// The namespace of the request. For a Namespace object, this is its name.
    pub(crate) fn namespace_name(&self) -> &str {
        if self.is_for_namespace() {
            return self.name;
        }
        self.namespace.and_then(|namespace| namespace["metadata"]["name"].as_str()).unwrap_or_default()
    }

    fn user_info(&self) -> Value {
        let user = self.user;
        let mut info = Map::new();
        info.insert("username".into(), user.name.as_str().into());
        if !user.uid.is_empty() {
            info.insert("uid".into(), user.uid.as_str().into());
        }
        if !user.groups.is_empty() {
            info.insert("groups".into(), json!(user.groups));
        }
        if !user.extra.is_empty() {
            info.insert("extra".into(), json!(user.extra));
        }
        info.into()
    }
}

fn kind_json(kind: &GroupVersionKind) -> Value {
    json!({"group": kind.group, "version": kind.version, "kind": kind.kind})
}

fn resource_json(definition: &ResourceDefinition) -> Value {
    let (kind, plural) = (&definition.gvk, &definition.names.plural);
    json!({"group": kind.group, "version": kind.version, "resource": plural})
}
