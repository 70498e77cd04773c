//! A builder for the definitions of built-in kinds.

use super::components::components;
use crate::definition::{
    Audience, ConnectSubresource, Edit, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scale,
    Scope, StorageConversion, Subresources,
};

/// Verbs of an ordinary resource.
const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const EDIT_VERBS: &[&str] = &["get", "patch", "update"];

/// Builds the [`ResourceDefinition`] of a built-in kind.
pub(super) struct Kind(ResourceDefinition);

impl Kind {
    /// A kind of `group` (empty for core); `package` is its OpenAPI package with the version, such as `core.v1`.
    pub(super) fn new(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
        Self::in_package(group, &format!("io.k8s.api.{package}"), kind, plural, scope)
    }

    /// A kind whose types are not in `io.k8s.api`.
    pub(super) fn in_package(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
        let schema = components().get(&format!("{package}.{kind}")).cloned().unwrap_or_default();
        let version = package.rsplit('.').next().unwrap_or_default();
        Self(ResourceDefinition {
            gvk: gvk(group, version, kind),
            names: Names {
                plural: plural.into(),
                singular: kind.to_lowercase(),
                kind: kind.into(),
                short_names: Vec::new(),
                categories: Vec::new(),
            },
            scope,
            verbs: to_strings(ALL_VERBS),
            schema,
            columns: Vec::new(),
            subresources: Subresources::default(),
            // The kind is not restricted to one type of cluster.
            audience: Audience::Every,
            selectable_fields: Vec::new(),
            rules: Rules::default(),
            // No conversion to another storage version.
            kept_as: None,
            deprecation: deprecation_warning(group, plural).map(str::to_owned),
        })
    }

    pub(super) fn short_name(mut self, name: &str) -> Self {
        self.0.names.short_names.push(name.into());
        self
    }

    /// Adds the kind to the `all` category.
    pub(super) fn in_all_category(mut self) -> Self {
        self.0.names.categories.push("all".into());
        self
    }

    pub(super) fn category(mut self, name: &str) -> Self {
        self.0.names.categories.push(name.into());
        self
    }

    pub(super) fn verbs(mut self, verbs: &[&str]) -> Self {
        self.0.verbs = to_strings(verbs);
        self
    }

    pub(super) fn status_subresource(mut self) -> Self {
        self.0.subresources.status = true;
        self
    }

    pub(super) fn scale_subresource(mut self) -> Self {
        self.0.subresources.scale = Some(Scale {
            spec_replicas: ".spec.replicas".into(),
            status_replicas: ".status.replicas".into(),
            selector: Some(".spec.selector".into()),
        });
        self
    }

    /// Adds a subresource whose body is `kind` in the same group and version.
    pub(super) fn subresource(self, name: &str, kind: &str, verbs: &[&str]) -> Self {
        let gvk = gvk(&self.0.gvk.group, &self.0.gvk.version, kind);
        self.subresource_with_gvk(name, gvk, verbs)
    }

    pub(super) fn subresource_with_gvk(mut self, name: &str, kind: GroupVersionKind, verbs: &[&str]) -> Self {
        // `connect` lists every subresource other than `status` and `scale`.
        self.0.subresources.connect.push(ConnectSubresource { name: name.into(), kind, verbs: to_strings(verbs) });
        self
    }

    /// Adds a subresource that updates part of the object.
    pub(super) fn edit_subresource(mut self, edit: Edit) -> Self {
        self.0.subresources.edits.push(edit);
        let kind = self.0.gvk.clone();
        self.subresource_with_gvk(edit.name, kind, EDIT_VERBS)
    }

    pub(super) fn selectable_fields(mut self, fields: &[&str]) -> Self {
        self.0.selectable_fields = to_strings(fields);
        self
    }

    pub(super) fn columns(mut self, columns: Vec<PrinterColumn>) -> Self {
        self.0.columns = columns;
        self
    }

    pub(super) fn rules(mut self, rules: Rules) -> Self {
        self.0.rules = rules;
        self
    }

    pub(super) fn build(self) -> ResourceDefinition {
        self.0
    }

    /// Stores the kind as another version.
    pub(super) fn stored_as(mut self, conversion: StorageConversion) -> Self {
        self.0.kept_as = Some(conversion);
        self
    }
}

pub(super) fn gvk(group: &str, version: &str, kind: &str) -> GroupVersionKind {
    GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
}

fn to_strings(values: &[&str]) -> Vec<String> {
    values.iter().map(|value| (*value).to_owned()).collect()
}

/// Returns the warning for requests to a deprecated resource.
fn deprecation_warning(group: &str, resource: &str) -> Option<&'static str> {
    match (group, resource) {
        ("", "componentstatuses") => Some("v1 ComponentStatus is deprecated in v1.19+"),
        ("", "endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        _ => None,
    }
}
