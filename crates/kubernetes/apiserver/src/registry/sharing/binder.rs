//! Decides which resources and claims of an APIExport a binding takes, and computes the binding's status.

use crate::storage::sharing::grants::Grant;
use crate::storage::sharing::{self, AcceptedClaim, BINDINGS, Binding, Bindings, ExportedResource, StoredExport};
use crate::storage::{Storage, meta};
use api::kcp::apis::{
    APIBindingSpec, APIBindingStatus, BoundAPIResource, BoundAPIResourceSchema, ClaimState, GROUP, PermissionClaim,
    ScopedPermissionClaim, VERBS,
};
use apimachinery::builtin::conditions::set_condition;
use apimachinery::definition::GroupResource;
use apimachinery::selector::LabelSelector;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The limit on a cluster's bindings, bound resources and accepted claims together. Each is one key, and etcd accepts
/// 128 operations in the transaction that creates a cluster.
const MAX_GRANTS: usize = 100;

/// The names that a CRD or a binding occupies in an API group.
pub(in crate::registry) struct TakenNames {
    /// Describes the CRD or binding in a message.
    owner: String,
    group: String,
    names: Vec<String>,
}

impl TakenNames {
    pub(in crate::registry) fn of_crd(crd: &Value) -> Self {
        let owner = format!("the CustomResourceDefinition {:?}", meta::field(crd, "name"));
        Self { owner, group: meta::string_field(&crd["spec"], "group").into(), names: crd_names(crd) }
    }

    fn of_resource(binding: &str, name: &str, resource: &ExportedResource) -> Self {
        let group = sharing::parse_resource(name).group;
        Self { owner: format!("the APIBinding {binding:?}"), group, names: resource.names.clone() }
    }

    /// Describes the first name that one of `others` has too.
    pub(super) fn conflict(&self, others: &[Self]) -> Option<String> {
        others.iter().filter(|other| other.group == self.group).find_map(|other| {
            let name = self.names.iter().find(|name| other.names.contains(name))?;
            Some(format!("{} already uses the name {name:?} in {}", other.owner, self.group))
        })
    }
}

/// The names of a CRD that must be unique in its API group.
pub(super) fn crd_names(crd: &Value) -> Vec<String> {
    let names = &crd["spec"]["names"];
    let short_names = names["shortNames"].as_array().into_iter().flatten();
    let all = ["plural", "singular", "kind", "listKind"].into_iter().map(|field| &names[field]).chain(short_names);
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The names of the resources that `bindings` serve.
pub(in crate::registry) async fn bound_names(
    storage: &Storage,
    bindings: &Bindings,
) -> Result<Vec<TakenNames>, ApiError> {
    let mut taken = Vec::new();
    for (name, binding) in &bindings.0 {
        let resources =
            storage.export(&binding.identity).await?.map(|export| export.record.resources).unwrap_or_default();
        let bound = resources.iter().filter(|(resource, _)| binding.resources.contains(*resource));
        taken.extend(bound.map(|(key, resource)| TakenNames::of_resource(name, key, resource)));
    }
    Ok(taken)
}

/// The state of a consumer cluster that a binding depends on. Resources are named `<plural>.<group>`.
#[derive(Default)]
pub(in crate::registry) struct Consumer {
    pub(in crate::registry) bindings: Bindings,
    pub(in crate::registry) taken: Vec<TakenNames>,
    /// The export's resources of which the cluster has objects.
    pub(in crate::registry) occupied: BTreeSet<String>,
    /// In a copy of a cluster, the resources that the binding served in the source. Their objects belong to it.
    pub(in crate::registry) inherited: BTreeSet<String>,
}

impl Consumer {
    pub(super) fn grant_count(&self) -> usize {
        self.bindings.0.values().map(|binding| 1 + binding.resources.len() + binding.claims.len()).sum()
    }

    /// [`Self::bind`] keeps the resources within the limit, but not the bindings and claims.
    pub(in crate::registry) fn is_over_limit(&self) -> bool {
        self.grant_count() > MAX_GRANTS
    }

    /// Adds or updates the binding of the APIBinding `object`, and replaces its status. The conditions keep their
    /// transition times. Returns the reasons why resources were left out.
    pub(in crate::registry) fn bind(
        &mut self,
        storage: &Storage,
        export: &StoredExport,
        spec: &APIBindingSpec,
        object: &mut Value,
    ) -> Result<Vec<String>, ApiError> {
        let name = meta::field(object, "name").to_owned();
        if let Some((other, _)) =
            self.bindings.0.iter().find(|(other, binding)| **other != name && binding.identity == export.identity)
        {
            return Err(refusal(&name, &format!("the APIBinding {other:?} already binds this export")));
        }
        let old = self.bindings.0.remove(&name).unwrap_or_default();
        let applied = applied_claims(&export.record.claims, spec);
        let claims = applied.iter().map(|claim| accept(storage, claim)).collect::<Result<_, _>>()?;
        let mut binding = Binding { identity: export.identity.clone(), resources: BTreeSet::new(), claims };
        let mut grants = self.grant_count() + 1 + old.resources.len() + binding.claims.len();
        let mut conflicts = Vec::new();
        for (key, resource) in &export.record.resources {
            let (is_bound, has_objects) = (old.resources.contains(key), self.occupied.contains(key));
            let owns_objects = has_objects && (is_bound || self.inherited.contains(key));
            if resource.withdrawn && !owns_objects {
                continue;
            }
            if !is_bound {
                let names = TakenNames::of_resource(&name, key, resource);
                let leftovers = "objects of a deleted CRD remain; create that CRD again and delete it";
                let conflict =
                    names.conflict(&self.taken).or_else(|| (has_objects && !owns_objects).then(|| leftovers.into()));
                if let Some(conflict) = conflict.or_else(|| (grants >= MAX_GRANTS).then(over_limit)) {
                    conflicts.push(format!("{key} cannot be bound: {conflict}"));
                    continue;
                }
                self.taken.push(names);
                grants += 1;
            }
            binding.resources.insert(key.clone());
        }
        set_status(object, export, spec, &binding, applied, &conflicts);
        self.bindings.0.insert(name, binding);
        Ok(conflicts)
    }
}

pub(in crate::registry) fn over_limit() -> String {
    format!("a cluster can have at most {MAX_GRANTS} bindings, bound resources and accepted claims")
}

/// The error for a write of the APIBinding `name` that conflicts with the state of its cluster.
pub(in crate::registry) fn refusal(name: &str, message: &str) -> ApiError {
    ApiError::forbidden(GROUP, BINDINGS, name, message)
}

/// The accepted claims that the export makes, each with the verbs that both sides name.
fn applied_claims(requested: &[PermissionClaim], spec: &APIBindingSpec) -> Vec<ScopedPermissionClaim> {
    let accepted = spec.permission_claims.iter().filter(|claim| claim.state == ClaimState::Accepted);
    let applied = accepted.filter_map(|accepted| {
        let mut scoped = accepted.scoped.clone();
        let requested = requested.iter().find(|claim| claim.has_same_resource(&scoped.claim))?;
        if !requested.allows("*") {
            let verbs = VERBS.into_iter().filter(|verb| requested.allows(verb) && accepted.scoped.claim.allows(verb));
            scoped.claim.verbs = verbs.map(str::to_owned).collect();
        }
        (!scoped.claim.verbs.is_empty()).then_some(scoped)
    });
    applied.collect()
}

fn accept(storage: &Storage, scoped: &ScopedPermissionClaim) -> Result<AcceptedClaim, ApiError> {
    let resource = GroupResource { group: scoped.claim.group.clone(), resource: scoped.claim.resource.clone() };
    let stored_as = storage.definitions().resource(&resource).map_or(&resource, |kind| kind.storage_resource());
    let labels = LabelSelector::from_object(&json!(scoped.selector))?.to_string();
    let grant = Grant { verbs: scoped.claim.verbs.clone(), labels, name: None };
    Ok(AcceptedClaim { resource: stored_as.to_string(), identity: scoped.claim.identity_hash.clone(), grant })
}

fn set_status(
    object: &mut Value,
    export: &StoredExport,
    spec: &APIBindingSpec,
    binding: &Binding,
    applied: Vec<ScopedPermissionClaim>,
    conflicts: &[String],
) {
    let record = &export.record;
    let bound = record.resources.iter().filter(|(key, _)| binding.resources.contains(*key));
    let bound_resources = bound.clone().map(|(key, resource)| {
        let GroupResource { group, resource: plural } = sharing::parse_resource(key);
        let (name, uid) = (resource.schema_name.clone(), resource.schema_uid.clone());
        let schema = BoundAPIResourceSchema { name, uid, identity_hash: export.identity.clone() };
        BoundAPIResource {
            group,
            resource: plural,
            schema,
            storage_versions: resource.storage_versions.iter().cloned().collect(),
        }
    });
    let conditions = object["status"]["conditions"].clone();
    object["status"] = json!(APIBindingStatus {
        phase: "Bound".into(),
        api_export_cluster_name: record.cluster.clone(),
        bound_resources: bound_resources.collect(),
        applied_permission_claims: applied,
        export_permission_claims: record.claims.clone(),
        conditions: Vec::new(),
    });
    object["status"]["conditions"] = conditions;

    let problem = |reason: &'static str, prefix: &str, items: Vec<&str>| {
        (!items.is_empty()).then(|| (reason, format!("{prefix}{}", items.join("; "))))
    };
    let deleted = record
        .deleted
        .then(|| ("APIExportNotFound", "the APIExport was deleted; its resources are still served".to_owned()));
    let conflict = problem("NamingConflicts", "", conflicts.iter().map(String::as_str).collect());
    let withdrawn = bound.filter(|(_, resource)| resource.withdrawn).map(|(key, _)| key.as_str()).collect();
    let withdrawn = problem("ResourcesWithdrawn", "no longer exported, but served because objects remain: ", withdrawn);
    let is_decided = |claim: &PermissionClaim| {
        spec.permission_claims.iter().any(|decision| decision.scoped.claim.has_same_resource(claim))
    };
    let undecided =
        record.claims.iter().filter(|claim| !is_decided(claim)).map(|claim| claim.resource.as_str()).collect();
    let undecided = problem("UndecidedClaims", "accept or reject these claims in spec.permissionClaims: ", undecided);
    let now = meta::rfc3339(meta::now());
    for (type_, problem) in [
        ("Ready", deleted.as_ref().or(conflict.as_ref())),
        ("APIExportValid", deleted.as_ref()),
        ("BindingUpToDate", conflict.as_ref().or(withdrawn.as_ref())),
        ("PermissionClaimsValid", undecided.as_ref()),
    ] {
        match problem {
            None => set_condition(object, type_, "True", "Bound", "", &now),
            Some((reason, message)) => set_condition(object, type_, "False", reason, message, &now),
        }
    }
}
