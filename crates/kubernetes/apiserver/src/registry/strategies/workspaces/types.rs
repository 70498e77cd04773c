//! Loads WorkspaceTypes with the types that they extend, and checks the rules about parents and children.

use super::{WORKSPACE_TYPES, is_resource, workspace_info};
use crate::auth::workspaces::{is_allowed_in, object_attributes};
use crate::registry::{Strategy, Transaction, WriteContext};
use crate::request::ROOT_CLUSTER;
use crate::storage::{Storage, meta};
use api::kcp::apis;
use api::kcp::tenancy::{
    BUILT_IN_TYPES, ExportReference, INITIALIZING_PREFIX, MAX_TYPE_ITEMS, TypeReference, TypeSelector, UNIVERSAL_TYPE,
    WorkspaceTypeSpec,
};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde::Deserialize as _;
use serde_json::{Value, json};
use std::collections::VecDeque;

/// An export that a new workspace binds.
#[derive(Clone, Debug)]
pub(super) struct DefaultBinding {
    /// Has a path.
    pub(super) export: apis::ExportReference,
    /// Whether the export is in the workspace of the type that names it, whose author had the verb `bind`. Otherwise,
    /// the provider must allow the new workspace to bind it.
    pub(super) is_authorized: bool,
}

/// A type, followed by all types that it extends, nearest first. Every reference has a path. Never empty.
#[derive(Debug)]
pub(super) struct TypeSet(Vec<(TypeReference, WorkspaceTypeSpec)>);

impl TypeSet {
    /// Loads a type. Without a path, it is searched for in the workspace at `search_from` and then in its ancestors.
    /// The inner error names a type that is missing, or that the user of `request` may not use.
    pub(super) async fn load(
        storage: &Storage,
        reference: &TypeReference,
        search_from: &str,
        request: Option<&WriteContext<'_>>,
    ) -> Result<Result<Self, TypeReference>, ApiError> {
        let (mut types, mut pending) = (Vec::new(), VecDeque::from([(reference.clone(), search_from.to_owned())]));
        while let Some((reference, search_from)) = pending.pop_front() {
            let Some((found, workspace, spec)) = find(storage, &reference, &search_from).await? else {
                return Ok(Err(reference));
            };
            if types.iter().any(|(known, _)| *known == found) {
                continue;
            }
            if let Some(request) = request.filter(|_| !is_built_in(&found)) {
                let (cluster, attributes) =
                    (&request.record.name, object_attributes("use", WORKSPACE_TYPES, &found.name));
                if !is_allowed_in(request.reader(), request.user, cluster, &workspace, &attributes).await? {
                    return Ok(Err(reference));
                }
            }
            if types.len() > MAX_TYPE_ITEMS {
                let message =
                    format!("a workspace type can extend at most {MAX_TYPE_ITEMS} others, including indirectly");
                return Err(ApiError::new(403, "Forbidden", message));
            }
            let extended = spec.extend.iter().flat_map(|extension| &extension.with);
            pending.extend(extended.map(|reference| (reference.clone(), found.path.clone())));
            types.push((found, spec));
        }
        Ok(Ok(Self(types)))
    }

    pub(super) fn reference(&self) -> &TypeReference {
        &self.0[0].0
    }

    /// The type of a child that specifies none, and the path from which to search for it.
    pub(super) fn default_child(&self) -> (TypeReference, &str) {
        let nearest =
            self.0.iter().find_map(|(own, spec)| Some((spec.default_child_workspace_type.clone()?, &*own.path)));
        nearest.unwrap_or((TypeReference { name: UNIVERSAL_TYPE.into(), path: ROOT_CLUSTER.into() }, ROOT_CLUSTER))
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().flat_map(|(_, spec)| &spec.additional_workspace_labels)
    }

    pub(super) fn initializers(&self) -> Vec<String> {
        self.0.iter().filter(|(_, spec)| spec.initializer).map(|(reference, _)| reference.to_string()).collect()
    }

    /// The exports to bind, each once.
    pub(super) fn bindings(&self) -> Result<Vec<DefaultBinding>, String> {
        let mut bindings: Vec<DefaultBinding> = Vec::new();
        for (reference, spec) in &self.0 {
            for export in spec.default_api_bindings.iter().map(|binding| with_path(binding, &reference.path)) {
                let is_authorized = export.path == reference.path;
                match bindings.iter_mut().find(|binding| binding.export == export) {
                    Some(binding) => binding.is_authorized |= is_authorized,
                    None => bindings.push(DefaultBinding { export, is_authorized }),
                }
            }
        }
        if bindings.len() > MAX_TYPE_ITEMS {
            return Err(format!(
                "a workspace type and its extensions can have at most {MAX_TYPE_ITEMS} default bindings"
            ));
        }
        Ok(bindings)
    }

    /// Finds a type in this set whose selector does not match `other`. A mount has no type, and matches no selector.
    fn rejects(&self, select: fn(&WorkspaceTypeSpec) -> &Option<TypeSelector>, other: Option<&Self>) -> Option<String> {
        self.0.iter().find_map(|(reference, spec)| {
            let selector = select(spec).as_ref().filter(|selector| selector.none || !selector.types.is_empty())?;
            if other.iter().flat_map(|other| &other.0).any(|(candidate, _)| selector.types.contains(candidate)) {
                return None;
            }
            let allowed: Vec<String> = selector.types.iter().map(ToString::to_string).collect();
            let allowed = if selector.none { "none".to_owned() } else { format!("only {}", allowed.join(", ")) };
            Some(format!("the workspace type {reference} allows {allowed}"))
        })
    }
}

/// Checks `limitAllowedChildren` and `limitAllowedParents`. `child` is `None` for a mount.
pub(super) fn check_placement(parent: &TypeSet, child: Option<&TypeSet>) -> Result<(), String> {
    if let Some(reason) = parent.rejects(|spec| &spec.limit_allowed_children, child) {
        return Err(format!("{reason} as the type of a child"));
    }
    match child.and_then(|child| child.rejects(|spec| &spec.limit_allowed_parents, Some(parent))) {
        Some(reason) => Err(format!("{reason} as the type of its parent")),
        None => Ok(()),
    }
}

/// Returns a type's complete reference, the logical cluster that contains it, and its spec.
async fn find(
    storage: &Storage,
    reference: &TypeReference,
    search_from: &str,
) -> Result<Option<(TypeReference, String, WorkspaceTypeSpec)>, ApiError> {
    let is_search = reference.path.is_empty();
    let mut next = Some(if is_search { search_from } else { &reference.path });
    while let Some(path) = next {
        let found = TypeReference { name: reference.name.clone(), path: path.to_owned() };
        if let Some(workspace) = storage.find_workspace(path).await? {
            match storage.workspace_object(&workspace.name, WORKSPACE_TYPES, &found.name).await? {
                Some(object) => return Ok(Some((found, workspace.name.clone(), spec_of(&object)))),
                None if is_built_in(&found) => return Ok(Some((found, workspace.name.clone(), Default::default()))),
                None => {}
            }
        }
        next = path.rsplit_once(':').filter(|_| is_search).map(|(parent, _)| parent);
    }
    Ok(None)
}

fn is_built_in(reference: &TypeReference) -> bool {
    reference.path == ROOT_CLUSTER && BUILT_IN_TYPES.contains(&reference.name.as_str())
}

fn spec_of(workspace_type: &Value) -> WorkspaceTypeSpec {
    WorkspaceTypeSpec::deserialize(&workspace_type["spec"]).unwrap_or_default()
}

fn with_path(binding: &ExportReference, default_path: &str) -> apis::ExportReference {
    let path = if binding.path.is_empty() { default_path } else { &binding.path };
    apis::ExportReference { path: path.to_owned(), name: binding.export.clone() }
}

/// Write hooks for WorkspaceType objects.
#[derive(Debug)]
pub(in crate::registry::strategies) struct WorkspaceTypes;

#[async_trait]
impl Strategy for WorkspaceTypes {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_resource(resource, WORKSPACE_TYPES)
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        check_new_bindings(context, &Value::Null, object).await
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        check_new_bindings(context, old, new).await
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (storage, target) = (transaction.registry.storage(), transaction.target);
        let path = workspace_info(storage, &target.record.name).await?.path;
        let url = storage.server_url().filter(|_| new["spec"]["initializer"] == true);
        let url = url.map(|url| format!("{url}{INITIALIZING_PREFIX}{path}:{}", target.name));
        let endpoints = url.map(|url| json!([{"type": "initializing", "url": url}]));
        meta::set(meta::object_mut(new, "status"), "virtualWorkspaces", endpoints);
        Ok(())
    }
}

/// A type gives its workspaces the exports of the type's own workspace. The user who adds one needs the verb `bind`.
async fn check_new_bindings(context: &WriteContext<'_>, old: &Value, new: &Value) -> Result<(), ApiError> {
    let (registry, cluster) = (context.registry, &context.record.name);
    let own_path = workspace_info(registry.storage(), cluster).await?.path;
    let existing = spec_of(old).default_api_bindings;
    for binding in spec_of(new).default_api_bindings.iter().filter(|binding| !existing.contains(binding)) {
        let apis::ExportReference { path, name } = with_path(binding, &own_path);
        let attributes = object_attributes("bind", (apis::GROUP, "apiexports"), &name);
        if path == own_path && !is_allowed_in(context.reader(), context.user, cluster, cluster, &attributes).await? {
            return Err(context.forbidden(new, &attributes.denial_message(&context.user.name)));
        }
    }
    Ok(())
}
