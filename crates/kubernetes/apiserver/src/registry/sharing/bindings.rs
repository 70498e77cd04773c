//! APIBindings: completes a binding in the transaction that writes it, and keeps it while it has objects.

use super::binder::{Consumer, TakenNames, bound_names, over_limit, refusal};
use crate::registry::accounts::Writer;
use crate::registry::{Registry, Strategy, Transaction, WriteContext};
use crate::storage::custom_kinds::is_crd;
use crate::storage::selection::{ListOptions, Selection};
use crate::storage::sharing::{self, BINDINGS, Bindings, INTERNAL_GROUP, StoredExport};
use crate::storage::{Target, keys, meta};
use api::kcp::apis::{
    API_VERSION, APIBindingSpec, AcceptablePermissionClaim, BindingReference, ClaimState, ExportReference, GROUP,
    PermissionClaim, PermissionClaimSelector, ScopedPermissionClaim,
};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::{Value, json};
use store::{Op, Txn};

#[derive(Debug)]
pub(super) struct ApiBindings;

#[async_trait]
impl Strategy for ApiBindings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == BINDINGS && resource.group == INTERNAL_GROUP
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let (registry, cluster) = (context.registry, &context.record.name);
        let spec: APIBindingSpec = super::spec(context.kind, object)?;
        let export = registry.bindable_export(cluster, Some(context.user), &spec.reference.export).await?;
        registry
            .check_acceptance(cluster, context.user, meta::field(object, "name"), &[], &spec.permission_claims)
            .await?;
        // `before_encode` binds this cluster, even if the path has come to name another one.
        object["status"] = json!({"apiExportClusterName": export.record.cluster});
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let claims =
            |object: &Value| super::spec::<APIBindingSpec>(context.kind, object).map(|spec| spec.permission_claims);
        let (name, before, after) = (meta::field(old, "name"), claims(old)?, claims(new)?);
        context.registry.check_acceptance(&context.record.name, context.user, name, &before, &after).await
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (storage, Target { record, kind, name, .. }) = (transaction.registry.storage(), transaction.target);
        if let Some(old) = old {
            new["status"] = old["status"].clone();
        }
        let spec: APIBindingSpec = super::spec(kind, new)?;
        let identity =
            sharing::identity(meta::string_field(&new["status"], "apiExportClusterName"), &spec.reference.export.name);
        let export = storage.export(&identity).await?.filter(|export| old.is_some() || !export.record.deleted);
        let export = export.ok_or_else(|| refusal(name, "the APIExport was deleted"))?;
        transaction.txn.conditions.push(export.condition());
        let mut consumer = read_consumer(transaction, &export).await?;
        let (before, grant_count) = (consumer.bindings.clone(), consumer.grant_count());
        let conflicts = consumer.bind(storage, &export, &spec, new)?;
        // In an update, a conflict is only a condition, so that the consumer can still revoke claims.
        if let Some(conflict) = conflicts.first().filter(|_| old.is_none()) {
            return Err(refusal(name, conflict));
        }
        if transaction.writer == Writer::Client && consumer.is_over_limit() && consumer.grant_count() > grant_count {
            return Err(refusal(name, &over_limit()));
        }
        transaction.txn.ops.extend(consumer.bindings.ops(&before, &record.name)?);
        Ok(())
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let starts_deletion = new.is_some_and(meta::is_deleting) && !old.is_some_and(meta::is_deleting);
        if new.is_some() && !starts_deletion {
            return Ok(());
        }
        let (storage, Target { record, name, .. }) = (transaction.registry.storage(), transaction.target);
        let before = Bindings::decode(transaction.read_key(sharing::bindings_key(&record.name)).await?.as_ref())?;
        let mut after = before.clone();
        let Some(binding) = after.0.remove(name) else { return Ok(()) };
        transaction.read_key(sharing::created_key(&record.name)).await?;
        for resource in &binding.resources {
            let count = storage.count_objects(&sharing::parse_resource(resource), &record.name).await?;
            if count > 0 {
                let message = format!(
                    "{count} object(s) of {resource} remain; delete them first \
                     (CLI: `kubectl delete {resource} --all -A`)"
                );
                return Err(refusal(name, &message));
            }
        }
        if new.is_none() {
            transaction.txn.ops.extend(after.ops(&before, &record.name)?);
            if let Some(export) = storage.export(&binding.identity).await? {
                transaction.txn.conditions.push(export.condition());
                transaction.txn.ops.extend(export.record.deleted.then(|| sharing::pending_op(&binding.identity)));
            }
        }
        Ok(())
    }
}

/// Reads the state that the transaction's binding depends on, and makes the transaction conditional on it.
async fn read_consumer(transaction: &mut Transaction<'_>, export: &StoredExport) -> Result<Consumer, ApiError> {
    let (storage, Target { record, name, .. }) = (transaction.registry.storage(), transaction.target);
    let bindings = Bindings::decode(transaction.lock_key(sharing::bindings_key(&record.name)).await?.as_ref())?;
    let mut consumer = Consumer { bindings, ..Consumer::default() };
    let mut new_groups = Vec::new();
    for (key, resource) in &export.record.resources {
        let is_bound = consumer.bindings.0.get(name).is_some_and(|binding| binding.resources.contains(key));
        // Only a bound resource that is withdrawn, or an exported one that is not bound, can change.
        if is_bound != resource.withdrawn {
            continue;
        }
        let resource = sharing::parse_resource(key);
        if is_bound {
            transaction.read_key(sharing::created_key(&record.name)).await?;
        } else {
            new_groups.push(format!(".{}", resource.group));
        }
        if storage.count_objects(&resource, &record.name).await? > 0 {
            consumer.occupied.insert(key.clone());
        }
    }
    if let Some(crd_kind) = storage.crd_kind().filter(|_| !new_groups.is_empty()) {
        // Creating or renaming a CRD writes this key.
        transaction.read_key(keys::crd_names(&record.name)).await?;
        consumer.taken = bound_names(storage, &consumer.bindings).await?;
        let crds =
            storage.list_page(crd_kind, Some(record), &Selection::everything(None), &ListOptions::default()).await?;
        for crd in crds.items.iter().filter(|crd| new_groups.iter().any(|suffix| crd.key.ends_with(suffix))) {
            consumer.taken.push(TakenNames::of_crd(&crd.object.parse()?));
        }
    }
    Ok(consumer)
}

/// Rejects a CRD whose names a binding uses, or that would hide existing objects of `apis.kcp.io`.
#[derive(Debug)]
pub(super) struct CrdNames;

#[async_trait]
impl Strategy for CrdNames {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_crd(resource)
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let Some(new) = new.filter(|new| old.is_none_or(|old| old["spec"]["names"] != new["spec"]["names"])) else {
            return Ok(());
        };
        let (storage, Target { record, kind, name, .. }) = (transaction.registry.storage(), transaction.target);
        let forbidden = |message: &str| ApiError::forbidden(&kind.gvk.group, &kind.names.plural, name, message);
        let bindings = Bindings::decode(transaction.read_key(sharing::bindings_key(&record.name)).await?.as_ref())?;
        if let Some(conflict) = TakenNames::of_crd(new).conflict(&bound_names(storage, &bindings).await?) {
            return Err(forbidden(&conflict));
        }
        let resource = sharing::parse_resource(name);
        if resource.group == GROUP
            && old.is_none()
            && storage.count_objects(&sharing::internal(&resource.resource), &record.name).await? > 0
        {
            return Err(forbidden("it would hide the cluster's objects of the built-in kind; delete those first"));
        }
        Ok(())
    }
}

impl Registry {
    /// Returns the conditions and operations that give the logical cluster `cluster` one bound APIBinding per export.
    /// They belong in the transaction that creates the cluster. Each binding has the name of its export, and accepts
    /// the export's current claims.
    ///
    /// Each reference must have a path. The caller authorizes the bindings.
    pub(crate) async fn default_bindings(&self, cluster: &str, exports: &[ExportReference]) -> Result<Txn, ApiError> {
        let (storage, mut consumer, mut txn) = (self.storage(), Consumer::default(), Txn::default());
        for reference in exports {
            let kind =
                storage.sharing_kind(BINDINGS).ok_or_else(|| ApiError::bad_request("the server has no APIBindings"))?;
            let provider = storage.resolve_path(&reference.path).await?.unwrap_or_else(|| reference.path.clone());
            let export = self.existing_export(&provider, &reference.path, &reference.name).await?;
            if consumer.bindings.0.values().any(|binding| binding.identity == export.identity) {
                continue;
            }
            let is_taken = consumer.bindings.0.contains_key(&reference.name);
            let name = if is_taken { export.identity.clone() } else { reference.name.clone() };
            let spec = APIBindingSpec {
                reference: BindingReference { export: reference.clone() },
                permission_claims: export.record.claims.iter().map(accept_by_default).collect(),
            };
            let metadata = json!({"name": name, "uid": meta::new_uid(), "generation": 1, "creationTimestamp": meta::rfc3339(meta::now())});
            let mut object =
                json!({"apiVersion": API_VERSION, "kind": "APIBinding", "metadata": metadata, "spec": spec});
            if let Some(conflict) = consumer.bind(storage, &export, &spec, &mut object)?.first() {
                return Err(refusal(&name, conflict));
            }
            if consumer.is_over_limit() {
                return Err(refusal(&name, &over_limit()));
            }
            txn.conditions.push(export.condition());
            let key = keys::object(kind.storage_resource(), cluster, None, &name);
            txn.ops.push(Op::Put { key, value: kind.encode(&object).bytes() });
        }
        txn.ops.extend(consumer.bindings.ops(&Bindings::default(), cluster)?);
        Ok(txn)
    }
}

fn accept_by_default(claim: &PermissionClaim) -> AcceptablePermissionClaim {
    let mut claim = claim.clone();
    let everything = PermissionClaimSelector { match_all: true, ..PermissionClaimSelector::default() };
    let selector = claim.default_selector.take().unwrap_or(everything);
    AcceptablePermissionClaim { scoped: ScopedPermissionClaim { claim, selector }, state: ClaimState::Accepted }
}
