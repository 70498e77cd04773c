//! The built-in kinds: names, scope, verbs, subresources, and which rules and columns belong to them;
//! a module per few API groups. Here is what they are made with.

mod access;
mod cluster;
mod core;
mod extension;
mod types;
mod workloads;

pub use types::components;

use super::warnings::deprecation;
use crate::definition::{
    Audience, ConnectSubresource, Edit, GroupVersionKind, KeptAs, Names, PrinterColumn, ResourceDefinition, Rules,
    Scale, Scope, Subresources,
};

/// Verbs of an ordinary resource.
const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const EDIT: &[&str] = &["get", "patch", "update"];

/// Builds every definition, in the order discovery lists groups and their versions.
pub(super) fn build() -> Vec<ResourceDefinition> {
    let groups = [
        core::kinds(),
        extension::services(),
        workloads::apps(),
        cluster::events(),
        access::authentication(),
        access::authorization(),
        workloads::autoscaling(),
        workloads::batch(),
        access::certificates(),
        cluster::networking(),
        workloads::policy(),
        access::rbac(),
        cluster::storage(),
        extension::admission(),
        extension::definitions(),
        workloads::scheduling(),
        cluster::coordination(),
        cluster::node(),
        cluster::discovery(),
        cluster::devices(),
        access::flow_control(),
    ];
    groups.into_iter().flatten().map(|kind| kind.0).collect()
}

/// A definition under construction.
struct Kind(ResourceDefinition);

impl Kind {
    /// A kind of `group` (empty for core); `package` is its OpenAPI package with the version, such as `core.v1`.
    fn new(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
        Self::of_package(group, &format!("io.k8s.api.{package}"), kind, plural, scope)
    }

    /// A kind whose types are not in `io.k8s.api`.
    fn of_package(group: &str, package: &str, kind: &str, plural: &str, scope: Scope) -> Self {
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

    fn short(mut self, name: &str) -> Self {
        self.0.names.short_names.push(name.into());
        self
    }

    /// In the category `all`.
    fn all(mut self) -> Self {
        self.0.names.categories.push("all".into());
        self
    }

    fn category(mut self, name: &str) -> Self {
        self.0.names.categories.push(name.into());
        self
    }

    fn verbs(mut self, verbs: &[&str]) -> Self {
        self.0.verbs = owned(verbs);
        self
    }

    fn status(mut self) -> Self {
        self.0.subresources.status = true;
        self
    }

    fn scale(mut self) -> Self {
        self.0.subresources.scale = Some(Scale {
            spec_replicas: ".spec.replicas".into(),
            status_replicas: ".status.replicas".into(),
            selector: Some(".spec.selector".into()),
        });
        self
    }

    /// A subresource that speaks `kind` of the same group and version.
    fn connect(self, name: &str, kind: &str, verbs: &[&str]) -> Self {
        let gvk = gvk(&self.0.gvk.group, &self.0.gvk.version, kind);
        self.connect_foreign(name, gvk, verbs)
    }

    fn connect_foreign(mut self, name: &str, kind: GroupVersionKind, verbs: &[&str]) -> Self {
        self.0.subresources.connect.push(ConnectSubresource { name: name.into(), kind, verbs: owned(verbs) });
        self
    }

    /// A subresource with which a part of the object is read and written.
    fn edit(mut self, edit: Edit) -> Self {
        self.0.subresources.edits.push(edit);
        let kind = self.0.gvk.clone();
        self.connect_foreign(edit.name, kind, EDIT)
    }

    fn fields(mut self, fields: &[&str]) -> Self {
        self.0.selectable_fields = owned(fields);
        self
    }

    fn columns(mut self, columns: Vec<PrinterColumn>) -> Self {
        self.0.columns = columns;
        self
    }

    fn rules(mut self, rules: Rules) -> Self {
        self.0.rules = rules;
        self
    }

    /// Kept as another version or kind.
    fn kept_as(mut self, kept_as: KeptAs) -> Self {
        self.0.kept_as = Some(kept_as);
        self
    }
}

fn gvk(group: &str, version: &str, kind: &str) -> GroupVersionKind {
    GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
