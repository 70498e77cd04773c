//! The AdmissionRequest of a write, as webhooks and expressions see it.

use super::Review;
use apimachinery::definition::{GroupVersionKind, ResourceDefinition};
use serde_json::{Map, Value, json};

impl Review<'_> {
    /// The request without uid and objects. `object` is what will be, and `shown` the version that it is shown in.
    pub(crate) fn request(&self, object: Option<&Value>, shown: &ResourceDefinition) -> Value {
        let written = self.gvk(object);
        // A subresource that speaks a kind of its own has no other versions.
        let kind = if written == self.kind.gvk { &shown.gvk } else { &written };
        let mut request = json!({
            "kind": kind_of(kind),
            "resource": resource_of(shown),
            "requestKind": kind_of(&written),
            "requestResource": resource_of(self.kind),
            "operation": self.operation.as_str(),
            "userInfo": self.user_info(),
            "dryRun": self.dry_run,
            "options": self.options,
        });
        let optional = [
            ("subResource", self.subresource.unwrap_or_default()),
            ("requestSubResource", self.subresource.unwrap_or_default()),
            ("name", self.name),
            ("namespace", self.namespace_name()),
        ];
        for (field, text) in optional.into_iter().filter(|(_, text)| !text.is_empty()) {
            request[field] = text.into();
        }
        request
    }

    /// The namespace of the request. That of a Namespace is itself.
    pub(crate) fn namespace_name(&self) -> &str {
        if self.is_of_namespace() {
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

fn kind_of(kind: &GroupVersionKind) -> Value {
    json!({"group": kind.group, "version": kind.version, "kind": kind.kind})
}

fn resource_of(definition: &ResourceDefinition) -> Value {
    let (kind, plural) = (&definition.gvk, &definition.names.plural);
    json!({"group": kind.group, "version": kind.version, "resource": plural})
}
