//! What clusters may not bring: kinds in the place of this server's own.
//!
//! Controllers read their kinds in every cluster at once and trust what they say. Whoever could store objects there
//! would speak for other clusters.

use super::custom::is_definition;
use super::definitions::Kind;
use super::input::invalid;
use super::logical::LogicalClusterKind;
use super::{Registry, meta};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use serde_json::Value;

impl Registry {
    /// Refuses a CustomResourceDefinition or an APIService that claims what is this server's.
    pub(super) fn check_claim(&self, kind: &Kind, object: &Value) -> Result<(), ApiError> {
        let spec = &object["spec"];
        let group = meta::text(spec, "group");
        let detail = if !is_definition(kind.resource()) && !is_api_service(kind.resource()) {
            return Ok(());
        } else if self.is_reserved(group) {
            "is this server's own group"
        } else if is_definition(kind.resource()) && self.is_built_in(group, meta::text(&spec["names"], "plural")) {
            "has a built-in kind of this name"
        } else {
            return Ok(());
        };
        let error = FieldError {
            kind: FieldErrorKind::Invalid,
            field: "spec.group".into(),
            value: Some(group.into()),
            detail: detail.into(),
        };
        invalid(kind, object, &[error])
    }

    fn is_built_in(&self, group: &str, resource: &str) -> bool {
        let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
        self.definitions().resource(&resource).is_some()
    }

    /// Whether a group is, or lies in, one whose kinds only workspaces serve.
    fn is_reserved(&self, group: &str) -> bool {
        let own = self.definitions().iter().filter(|kind| !kind.is_served_in(LogicalClusterKind::Cluster));
        own.map(|kind| kind.gvk.group.as_str())
            .any(|own| group.strip_suffix(own).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')))
    }
}

fn is_api_service(resource: &GroupResource) -> bool {
    resource.group == "apiregistration.k8s.io" && resource.resource == "apiservices"
}
