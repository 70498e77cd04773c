//! APIExports: checks their schemas and claims, and copies both to the records that consumers read.

use super::binder::crd_names;
use super::budget;
use crate::registry::{Strategy, Transaction};
use crate::storage::custom_kinds::{self, DIGEST_FIELD};
use crate::storage::encoding::Object;
use crate::storage::sharing::grants::READ_VERBS;
use crate::storage::sharing::{
    self, EXPORTS, ExportRecord, ExportedResource, IDENTITY_SEPARATOR, INTERNAL_GROUP, SCHEMAS,
};
use crate::storage::tenancy::Key;
use crate::storage::{LogicalClusterKind, Storage, Target, meta};
use api::kcp::apis::{APIExportEndpointSliceSpec, APIExportSpec, GROUP, PermissionClaim, VERBS, to_crd};
use apimachinery::builtin::apiextensions::accept_names;
use apimachinery::builtin::conditions::set_condition;
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use store::Op;

/// The number of exports in one cluster or workspace. [`budget`] limits their size for the whole account.
pub(in crate::registry) const MAX_EXPORTS_IN_ACCOUNT_CLUSTER: usize = 16;
/// The limits of one export, including the resources that it has withdrawn.
const MAX_SCHEMA_BYTES: usize = 4 << 20;
const MAX_RECORDED_RESOURCES: usize = 100;

/// Writing these groups would give a provider more access than its claim names.
const READ_ONLY_GROUPS: [&str; 6] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "certificates.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "rbac.authorization.k8s.io",
];

#[derive(Debug)]
pub(super) struct ApiExports;

#[async_trait]
impl Strategy for ApiExports {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == EXPORTS && resource.group == INTERNAL_GROUP
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (storage, Target { record: provider, kind, name, .. }) =
            (transaction.registry.storage(), transaction.target);
        set_status(storage, &provider.name, old, new);
        let spec: APIExportSpec = super::spec(kind, new)?;
        if old.map(|old| super::spec::<APIExportSpec>(kind, old)).transpose()?.as_ref() == Some(&spec) {
            return Ok(());
        }
        if old.is_none()
            && api::account::owning_account(&provider.name).is_some()
            && storage.count_objects(kind.storage_resource(), &provider.name).await? >= MAX_EXPORTS_IN_ACCOUNT_CLUSTER
        {
            return Err(too_many_exports(name));
        }
        if let Some(account) = api::account::owning_account(&provider.name) {
            // No other export of the account changes between the check of the budget and the commit.
            let ledger = Key::Ledger { account };
            transaction.lock_key(ledger.bytes()).await?;
            transaction.txn.ops.push(ledger.put(&())?);
        }
        let mut schemas = BTreeMap::new();
        for resource in &spec.resources {
            let schema =
                transaction.reader().get(&provider.name, &sharing::internal(SCHEMAS), None, &resource.schema).await?;
            schemas.extend(schema.map(|schema| (resource.schema.clone(), schema)));
        }
        let identity = sharing::identity(&provider.name, name);
        let entry = transaction.read_key(sharing::export_key(&identity)).await?;
        let previous = entry.as_ref().map(sharing::decode).transpose()?;
        let (record, changed_schemas) = build_record(storage, &provider.name, name, spec, &schemas, previous)?;
        transaction.txn.ops.extend(budget::charge(storage, &provider.name, &[&record]).await?);
        transaction.txn.ops.extend(changed_schemas.into_iter().map(|(key, value)| Op::Put { key, value }));
        transaction.txn.ops.extend(record_ops(&identity, &record)?);
        Ok(())
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let identity = sharing::identity(&transaction.target.record.name, transaction.target.name);
        if new.is_none()
            && let Some(entry) = transaction.read_key(sharing::export_key(&identity)).await?
        {
            transaction
                .txn
                .ops
                .extend(record_ops(&identity, &ExportRecord { deleted: true, ..sharing::decode(&entry)? })?);
        }
        Ok(())
    }
}

pub(in crate::registry) fn too_many_exports(name: &str) -> ApiError {
    let message = format!("a cluster of an account can have at most {MAX_EXPORTS_IN_ACCOUNT_CLUSTER} APIExports");
    ApiError::forbidden(GROUP, EXPORTS, name, &message)
}

/// The operations that store a record and schedule the update of its bindings.
pub(super) fn record_ops(identity: &str, record: &ExportRecord) -> Result<Vec<Op>, ApiError> {
    Ok(vec![
        Op::Put { key: sharing::export_key(identity), value: sharing::encode(record)? },
        sharing::pending_op(identity),
    ])
}

fn endpoints(storage: &Storage, cluster: &str, export: &str) -> Value {
    json!([{"url": format!("{}/services/apiexport/{cluster}/{export}", storage.server_url().unwrap_or_default())}])
}

/// Replaces the status of an APIExport.
pub(in crate::registry) fn set_status(storage: &Storage, cluster: &str, old: Option<&Value>, new: &mut Value) {
    let (name, now) = (meta::field(new, "name"), meta::rfc3339(meta::now()));
    new["status"] = json!({
        "identityHash": sharing::identity(cluster, name),
        "virtualWorkspaces": endpoints(storage, cluster, name),
        "conditions": old.map(|old| &old["status"]["conditions"]),
    });
    set_condition(
        new,
        "IdentityValid",
        "True",
        "Derived",
        "the identity is derived from the cluster and the name",
        &now,
    );
    set_condition(new, "VirtualWorkspaceURLsReady", "True", "Served", "the virtual workspace is served", &now);
}

/// Builds the record of an export from the APIResourceSchemas in `schemas`. Also returns the keys and values of the
/// schemas that differ from those of the `previous` record.
pub(in crate::registry) fn build_record(
    storage: &Storage,
    cluster: &str,
    name: &str,
    spec: APIExportSpec,
    schemas: &BTreeMap<String, Value>,
    previous: Option<ExportRecord>,
) -> Result<(ExportRecord, Vec<(Bytes, Bytes)>), ApiError> {
    let invalid = |field: String, value: &str, detail: String| {
        let error = FieldError { kind: FieldErrorKind::Invalid, field, value: Some(value.into()), detail };
        ApiError::invalid(GROUP, "APIExport", name, &[error])
    };
    for (index, claim) in spec.permission_claims.iter().enumerate() {
        if let Some(detail) = claim_error(storage, claim) {
            return Err(invalid(format!("spec.permissionClaims[{index}]"), &claim.resource, detail.into()));
        }
    }
    let (identity, mut changed) = (sharing::identity(cluster, name), Vec::new());
    let mut resources = previous.map(|previous| previous.resources).unwrap_or_default();
    resources.values_mut().for_each(|resource| resource.withdrawn = true);
    for (index, listed) in spec.resources.iter().enumerate() {
        let invalid = |detail| invalid(format!("spec.resources[{index}].schema"), &listed.schema, detail);
        let schema = schemas
            .get(&listed.schema)
            .ok_or_else(|| invalid("does not exist; create the APIResourceSchema first".into()))?;
        let key = format!("{}.{}", listed.name, listed.group);
        let (mut resource, crd) = compile(storage, &identity, schema);
        if let Some(old) = resources.get(&key) {
            if (&old.kind, old.namespaced) != (&resource.kind, resource.namespaced) {
                let old = &old.schema_name;
                return Err(invalid(format!(
                    "must have the kind and scope of {old}, because consumers may have objects of it"
                )));
            }
            resource.storage_versions.extend(old.storage_versions.iter().cloned());
        }
        if resources
            .get(&key)
            .is_none_or(|old| (&old.schema_name, &old.schema_uid) != (&resource.schema_name, &resource.schema_uid))
        {
            changed.push((sharing::schema_key(&identity, &key), crd));
        }
        resources.insert(key, resource);
    }
    if resources.len() > MAX_RECORDED_RESOURCES
        || resources.values().map(|resource| resource.schema_bytes).sum::<usize>() > MAX_SCHEMA_BYTES
    {
        let message = format!(
            "its current and former resources exceed the limit of {MAX_RECORDED_RESOURCES} schemas or {} MiB; move some to \
             another APIExport",
            MAX_SCHEMA_BYTES >> 20
        );
        return Err(ApiError::forbidden(GROUP, EXPORTS, name, &message));
    }
    let record = ExportRecord {
        cluster: cluster.into(),
        name: name.into(),
        deleted: false,
        resources,
        claims: spec.permission_claims,
    };
    Ok((record, changed))
}

/// Converts an APIResourceSchema to an established CRD in the storage encoding, whose digest names the export.
fn compile(storage: &Storage, identity: &str, schema: &Value) -> (ExportedResource, Bytes) {
    let mut crd = to_crd(schema);
    storage.crd_kind().into_iter().for_each(|kind| kind.apply_defaults(&mut crd));
    accept_names(&mut crd, &[], &meta::rfc3339(meta::now()));
    let digest = format!("{:.16}{IDENTITY_SEPARATOR}{identity}", custom_kinds::digest(&crd));
    let encoded = Object::encode(&crd, [(DIGEST_FIELD, digest)]).bytes();
    let stored = crd["spec"]["versions"].as_array().into_iter().flatten().filter(|version| version["storage"] == true);
    let resource = ExportedResource {
        schema_name: meta::field(schema, "name").into(),
        schema_uid: meta::field(schema, "uid").into(),
        schema_bytes: encoded.len(),
        kind: meta::string_field(&crd["spec"]["names"], "kind").into(),
        namespaced: crd["spec"]["scope"] == "Namespaced",
        names: crd_names(&crd),
        storage_versions: stored.map(|version| meta::string_field(version, "name").to_owned()).collect(),
        withdrawn: false,
    };
    (resource, encoded)
}

fn claim_error(storage: &Storage, claim: &PermissionClaim) -> Option<&'static str> {
    let resource = GroupResource { group: claim.group.clone(), resource: claim.resource.clone() };
    let is_write = VERBS.iter().any(|verb| claim.allows(verb) && !READ_VERBS.contains(verb));
    match storage.definitions().resource(&resource) {
        None if claim.identity_hash.is_empty() || claim.group.is_empty() => {
            Some("must be a built-in Kubernetes resource, or have the identityHash of the APIExport that defines it")
        }
        None => None,
        Some(_) if !claim.identity_hash.is_empty() => Some("is built in, so it must have no identityHash"),
        Some(kind)
            if !kind.is_stored() || !kind.is_served_in(LogicalClusterKind::Cluster) || kind.resource() != &resource =>
        {
            Some("cannot be claimed")
        }
        Some(_) if is_write && READ_ONLY_GROUPS.contains(&claim.group.as_str()) => {
            Some("can be claimed only with the verbs get, list and watch")
        }
        Some(_) => None,
    }
}

#[derive(Debug)]
pub(super) struct EndpointSlices;

pub(in crate::registry) const ENDPOINT_SLICES: &str = "apiexportendpointslices";

#[async_trait]
impl Strategy for EndpointSlices {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == ENDPOINT_SLICES && resource.group == INTERNAL_GROUP
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (storage, Target { record, kind, name, .. }) = (transaction.registry.storage(), transaction.target);
        let export = super::spec::<APIExportEndpointSliceSpec>(kind, new)?.export;
        if old.is_none_or(|old| old["spec"] != new["spec"]) {
            let cluster = storage.resolve_path(&export.path).await?.unwrap_or(export.path);
            if !cluster.is_empty() && cluster != record.name
                || !apimachinery::validation::dns1123_subdomain(&export.name).is_empty()
            {
                return Err(ApiError::forbidden(
                    GROUP,
                    ENDPOINT_SLICES,
                    name,
                    "spec.export must name an APIExport in this cluster",
                ));
            }
        }
        set_slice_status(storage, &record.name, new);
        Ok(())
    }
}

/// Replaces the status of an APIExportEndpointSlice.
pub(in crate::registry) fn set_slice_status(storage: &Storage, cluster: &str, slice: &mut Value) {
    slice["status"] =
        json!({"endpoints": endpoints(storage, cluster, meta::string_field(&slice["spec"]["export"], "name"))});
}
