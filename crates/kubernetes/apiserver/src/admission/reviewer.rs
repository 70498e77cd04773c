//! The interface through which the registry and the endpoints call dynamic admission.

use super::configuration::StoredConfiguration;
use super::{AdmissionController, CompiledAdmission, Operation, Reinvocation, RequestScope, Review};
use crate::cache::compiled::{CompiledCache, Footprint};
use crate::concurrency::offload;
use crate::request::AuditAnnotations;
use crate::request::{ClusterScope, RequestContext, RequestInfo, ResourceRequest, query};
use crate::storage::kinds::core;
use crate::storage::{Kind, LogicalClusterRecord, meta};
use apimachinery::auth::UserInfo;
use apimachinery::definition::{GroupResource, GroupVersionKind};
use apimachinery::managed::ManagedFields;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;
use store::Revision;

/// Metadata fields that mutating admission cannot change.
const SYSTEM_FIELDS: [&str; 7] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "namespace",
    "resourceVersion",
    "uid",
];

/// How many bytes of input a byte of a configuration counts as. A short regular expression can take long to compile.
const EXPRESSION_WEIGHT: usize = 16;

/// Runs admission for one request.
pub(crate) struct Reviewer<'a> {
    controller: &'a AdmissionController,
    admission: Arc<CompiledAdmission>,
    cluster_record: &'a LogicalClusterRecord,
    kind: &'a Kind,
    operation: Operation,
    subresource: Option<&'a str>,
    equivalent_kinds: Vec<Arc<Kind>>,
    namespace: Option<Value>,
    name: String,
    user: &'a UserInfo,
    annotations: &'a AuditAnnotations,
    options: Value,
    dry_run: bool,
}

impl AdmissionController {
    /// Returns a cluster's compiled webhooks and policies, or `None` if it has none or `kind` is exempt.
    async fn compiled_admission(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &GroupResource,
        operation: Operation,
    ) -> Result<Option<Arc<CompiledAdmission>>, ApiError> {
        if super::is_exempt(kind) {
            return Ok(None);
        }
        let Some(revision) = self.reader.admission_revision(&cluster_record.name).await? else {
            return Ok(None);
        };
        let admission = match cached_admission(self.reader.compiled(), &cluster_record.name, revision) {
            Some(cached) => cached,
            None => match Box::pin(self.compile_admission(cluster_record, revision)).await {
                // The objects of a configuration that is too large can be deleted.
                Err(error) if error.code == 413 && kind.group == super::GROUP && operation == Operation::Delete => {
                    return Ok(None);
                }
                compiled => compiled?,
            },
        };
        // Above its budget, the account can still update and delete objects.
        if operation == Operation::Create && !admission.is_empty() {
            self.reader.compiled().charge(&cluster_record.name, &admission.footprint)?;
        }
        Ok(Some(admission).filter(|admission| !admission.is_empty()))
    }

    /// Compiles and caches a cluster's admission configuration, which last changed at `revision`.
    async fn compile_admission(
        &self,
        cluster_record: &LogicalClusterRecord,
        revision: Revision,
    ) -> Result<Arc<CompiledAdmission>, ApiError> {
        let stored = StoredConfiguration::read(&self.reader, cluster_record).await?;
        let (cache, cluster) = (self.reader.compiled().clone(), cluster_record.name.clone());
        let (capacity, input_bytes) = (self.cache_capacity, stored.size_bytes());
        // This limits how many requests of one account can each hold a configuration that exceeds its budget.
        offload::expect_input(input_bytes).await?;
        let compile = move || {
            // Another request may have compiled the same configuration while this one was queued.
            if let Some(cached) = cached_admission(&cache, &cluster, revision) {
                return Ok(cached);
            }
            cache.remove::<CompiledAdmission>(&cluster);
            let (configuration, bytes) = stored.parse()?;
            let footprint = Footprint::new(bytes);
            // The caller decides whether the request may continue without the charge.
            let _ = cache.charge(&cluster, &footprint);
            let compiled = Arc::new(CompiledAdmission::compile(&configuration, revision, footprint)?);
            cache.insert(&cluster, &cluster, &compiled, capacity);
            Ok(compiled)
        };
        self.executor.run(&cluster_record.name, input_bytes * EXPRESSION_WEIGHT, compile).await?
    }

    /// Returns the reviewer of a request, or `None` if the cluster has no webhooks or policies for it.
    /// `name` is empty if the client did not specify one.
    pub(crate) async fn reviewer<'a>(
        &'a self,
        scope: RequestScope<'a>,
        operation: Operation,
        name: &str,
    ) -> Result<Option<Reviewer<'a>>, ApiError> {
        let RequestScope { cluster_record, kind, namespace, info, user, annotations, .. } = scope;
        let Some(admission) = self.compiled_admission(cluster_record, kind.resource(), operation).await? else {
            return Ok(None);
        };
        let subresource = info.resource.as_ref().and_then(|request| request.subresource.as_deref());
        let dry_run = query::dry_run(info)?;
        Ok(Some(Reviewer {
            controller: self,
            admission,
            cluster_record,
            kind,
            operation,
            subresource,
            equivalent_kinds: self.reader.equivalent_kinds(cluster_record, kind).await?,
            namespace: self.reader.get_in(cluster_record, &core("namespaces"), None, namespace).await?,
            name: name.to_owned(),
            user,
            annotations,
            options: write_options(info, operation, dry_run),
            dry_run,
        }))
    }

    /// Runs CONNECT admission before a stream such as `exec` or `proxy` is opened. `path` is the proxied path, or
    /// empty.
    ///
    /// # Errors
    /// If admission denies the request.
    pub(crate) async fn admit_connect(
        &self,
        context: &RequestContext,
        cluster_record: &LogicalClusterRecord,
        request: &ResourceRequest,
        path: &str,
    ) -> Result<(), ApiError> {
        let Some(kind) = self.reader.definitions().find(&request.group, &request.version, &request.resource) else {
            return Ok(());
        };
        let subresource =
            kind.subresources.connect.iter().find(|connect| Some(&connect.name) == request.subresource.as_ref());
        // Only subresources with an options kind, such as PodExecOptions, are CONNECT operations.
        let Some(subresource) = subresource.filter(|connect| connect.kind.kind.ends_with("Options")) else {
            return Ok(());
        };
        let name = request.name.as_deref().unwrap_or_default();
        match self.reviewer(RequestScope::new(context, cluster_record, kind, request), Operation::Connect, name).await?
        {
            Some(reviewer) => reviewer.admit_connect(stream_options(&context.info, &subresource.kind, path)).await,
            None => Ok(()),
        }
    }

    /// Runs CREATE admission for a subresource object that is not stored, such as a TokenRequest. Returns the mutated
    /// object and warnings.
    ///
    /// # Errors
    /// If admission denies the request.
    pub(crate) async fn admit_unstored(
        &self,
        context: &RequestContext,
        mut object: Value,
    ) -> Result<(Value, Vec<String>), ApiError> {
        let (Some(request), ClusterScope::One(cluster)) = (&context.info.resource, &context.info.cluster) else {
            return Ok((object, Vec::new()));
        };
        let kind = self.reader.definitions().find(&request.group, &request.version, &request.resource);
        let (Some(kind), Some(cluster_record)) = (kind, self.reader.logical_cluster(cluster).await?) else {
            return Err(ApiError::no_such_path());
        };
        let name = request.name.as_deref().unwrap_or_default();
        let scope = RequestScope::new(context, &cluster_record, kind, request);
        let Some(reviewer) = self.reviewer(scope, Operation::Create, name).await? else {
            return Ok((object, Vec::new()));
        };
        let mut warnings = reviewer.mutate_with_reinvocation(None, &mut object).await?;
        warnings.extend(reviewer.validate(None, Some(&object)).await?);
        Ok((object, warnings))
    }
}

impl Reviewer<'_> {
    /// Sets the options of a delete, which come from its body as well as its query.
    pub(crate) fn with_options(self, options: Value, dry_run: bool) -> Self {
        Self { options, dry_run, ..self }
    }

    fn review<'a>(&'a self, old: Option<&'a Value>) -> Review<'a> {
        Review {
            cluster_record: self.cluster_record,
            kind: self.kind,
            operation: self.operation,
            subresource: self.subresource,
            equivalent_kinds: &self.equivalent_kinds,
            namespace: self.namespace.as_ref(),
            name: &self.name,
            user: self.user,
            annotations: self.annotations,
            options: &self.options,
            dry_run: self.dry_run,
            old,
        }
    }

    /// Runs one round of mutating admission.
    pub(crate) async fn mutate(
        &self,
        old: Option<&Value>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let metadata = object["metadata"].clone();
        let warnings = self.admission.mutate(self.controller, &self.review(old), object, reinvocation).await?;
        if metadata.is_object() {
            restore_metadata(&metadata, object);
        }
        Ok(warnings)
    }

    /// Runs mutating admission including reinvocation, with no defaulting between the rounds.
    pub(crate) async fn mutate_with_reinvocation(
        &self,
        old: Option<&Value>,
        object: &mut Value,
    ) -> Result<Vec<String>, ApiError> {
        let mut reinvocation = Reinvocation::default();
        let mut warnings = self.mutate(old, object, &mut reinvocation).await?;
        if reinvocation.end_first_round(object) {
            reinvocation.begin_second_round(object);
            warnings.extend(self.mutate(old, object, &mut reinvocation).await?);
        }
        Ok(warnings)
    }

    /// Runs validating admission.
    pub(crate) async fn validate(&self, old: Option<&Value>, new: Option<&Value>) -> Result<Vec<String>, ApiError> {
        self.admission.validate(self.controller, &self.review(old), new).await
    }

    /// Runs both phases on the options of a stream.
    async fn admit_connect(&self, mut options: Value) -> Result<(), ApiError> {
        self.mutate_with_reinvocation(None, &mut options).await?;
        self.validate(None, Some(&options)).await?;
        Ok(())
    }

    /// Runs both phases for a delete, which has no new object.
    pub(crate) async fn admit_delete(&self, old: &Value) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.mutate_with_reinvocation(Some(old), &mut Value::Null).await?;
        warnings.extend(self.validate(Some(old), None).await?);
        Ok(warnings)
    }
}

/// The cached configuration of `cluster`, if it includes the change at `revision`.
fn cached_admission(cache: &CompiledCache, cluster: &str, revision: Revision) -> Option<Arc<CompiledAdmission>> {
    cache.get::<CompiledAdmission>(cluster).filter(|cached| cached.revision >= revision)
}

/// Restores the system metadata after a mutation. A change to `managedFields` is kept only if it is valid.
fn restore_metadata(original_metadata: &Value, object: &mut Value) {
    let metadata = meta::metadata_mut(object);
    for field in SYSTEM_FIELDS {
        meta::set(metadata, field, original_metadata.get(field).cloned());
    }
    let managed_fields = metadata.get("managedFields");
    if managed_fields != original_metadata.get("managedFields") && ManagedFields::decode(managed_fields).is_none() {
        meta::set(metadata, "managedFields", original_metadata.get("managedFields").cloned());
    }
}

/// Builds the options object of a stream, such as PodExecOptions, from the query.
fn stream_options(info: &RequestInfo, kind: &GroupVersionKind, path: &str) -> Value {
    let mut options = json!({"kind": kind.kind, "apiVersion": kind.api_version()});
    if !path.is_empty() {
        options["path"] = path.into();
    }
    let mut list_options: [(&str, Vec<Value>); 2] = [("command", Vec::new()), ("ports", Vec::new())];
    for (name, value) in &info.query {
        match name.as_str() {
            "stdin" | "stdout" | "stderr" | "tty" if query::flag(info, name) => options[name] = true.into(),
            "container" => options[name] = value.as_str().into(),
            "command" => list_options[0].1.push(value.as_str().into()),
            "ports" => {
                list_options[1].1.extend(value.split(',').filter_map(|port| port.parse::<u16>().ok()).map(Value::from))
            }
            _ => {}
        }
    }
    for (name, values) in list_options.into_iter().filter(|(_, values)| !values.is_empty()) {
        options[name] = values.into();
    }
    options
}

/// Builds the `CreateOptions` or `UpdateOptions` of an AdmissionRequest. Patches use these too.
fn write_options(info: &RequestInfo, operation: Operation, dry_run: bool) -> Value {
    let kind = match operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete | Operation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    for field in ["fieldManager", "fieldValidation"] {
        if let Some(value) = query::non_empty(info, field) {
            options[field] = value.into();
        }
    }
    options
}
