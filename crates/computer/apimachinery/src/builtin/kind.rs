//! A builder for the definitions of built-in kinds.

use super::components::components;
use crate::definition::{
    Audience, ConnectSubresource, Edit, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scale,
    Scope, StorageConversion, Subresources,
};

/// Verbs of an ordinary resource.
const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const EDIT: &[&str] = &["get", "patch", "update"];

/// Builds the [`ResourceDefinition`] of a built-in kind.
pub(super) struct Kind(ResourceDefinition);

impl Kind {
    /// A kind of `group` (empty for core); `package` is its OpenAPI package with the version, such as `core.v1`.
    pub(super) fn new(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
        Self::of_package(group, &format!("io.k8s.api.{package}"), kind, plural, scope)
    }

    /// A kind whose types are not in `io.k8s.api`.
    pub(super) fn of_package(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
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
            verbs: owned(ALL_VERBS),
            schema,
            columns: Vec::new(),
            subresources: Subresources::default(),
            audience: Audience::Every,
            selectable_fields: Vec::new(),
            rules: Rules::default(),
            kept_as: None,
            deprecation: deprecation(group, plural).map(str::to_owned),
        })
    }

    pub(super) fn short(mut self, name: &str) -> Self {
        self.0.names.short_names.push(name.into());
        self
    }

    /// Adds the kind to the `all` category.
    pub(super) fn all(mut self) -> Self {
        self.0.names.categories.push("all".into());
        self
    }

    pub(super) fn category(mut self, name: &str) -> Self {
        self.0.names.categories.push(name.into());
        self
    }

    pub(super) fn verbs(mut self, verbs: &[&str]) -> Self {
        self.0.verbs = owned(verbs);
        self
    }

    pub(super) fn status(mut self) -> Self {
        self.0.subresources.status = true;
        self
    }

    pub(super) fn scale(mut self) -> Self {
        self.0.subresources.scale = Some(Scale {
            spec_replicas: ".spec.replicas".into(),
            status_replicas: ".status.replicas".into(),
            selector: Some(".spec.selector".into()),
        });
        self
    }

    /// Adds a subresource whose body is `kind` in the same group and version.
    pub(super) fn connect(self, name: &str, kind: &str, verbs: &[&str]) -> Self {
        let gvk = gvk(&self.0.gvk.group, &self.0.gvk.version, kind);
        self.connect_foreign(name, gvk, verbs)
    }

    pub(super) fn connect_foreign(mut self, name: &str, kind: GroupVersionKind, verbs: &[&str]) -> Self {
        self.0.subresources.connect.push(ConnectSubresource { name: name.into(), kind, verbs: owned(verbs) });
        self
    }

    /// Adds a subresource that updates part of the object.
    pub(super) fn edit(mut self, edit: Edit) -> Self {
        self.0.subresources.edits.push(edit);
        let kind = self.0.gvk.clone();
        self.connect_foreign(edit.name, kind, EDIT)
    }

    pub(super) fn fields(mut self, fields: &[&str]) -> Self {
        self.0.selectable_fields = owned(fields);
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
    pub(super) fn kept_as(mut self, kept_as: StorageConversion) -> Self {
        self.0.kept_as = Some(kept_as);
        self
    }
}

pub(super) fn gvk(group: &str, version: &str, kind: &str) -> GroupVersionKind {
    GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns the warning for requests to a deprecated resource.
fn deprecation(group: &str, resource: &str) -> Option<&'static str> {
    match (group, resource) {
        ("", "componentstatuses") => Some("v1 ComponentStatus is deprecated in v1.19+"),
        ("", "endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        _ => None,
    }
}
