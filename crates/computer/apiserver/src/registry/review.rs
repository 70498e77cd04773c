//! Where writes meet dynamic admission: who reviews those of a request, and what it may change.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::write::Target;
use super::{Call, Registry, failure, keys, meta, query};
use crate::admission::{self, Admission, Configuration, Operation, Reinvocation, Review};
use crate::audit::Notes;
use crate::request::{ClusterScope, RequestContext, RequestInfo, ResourceRequest};
use apimachinery::auth::UserInfo;
use apimachinery::definition::{GroupResource, GroupVersionKind};
use apimachinery::managed::ManagedFields;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;

/// Metadata that is the server's: admission does not change it.
const SYSTEM_FIELDS: [&str; 7] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "namespace",
    "resourceVersion",
    "uid",
];

/// Reviews the writes of one request.
pub(crate) struct Reviewer<'a> {
    registry: &'a Registry,
    admission: Arc<Admission>,
    record: &'a LogicalClusterRecord,
    kind: &'a Kind,
    operation: Operation,
    subresource: Option<&'a str>,
    equivalents: Vec<Arc<Kind>>,
    namespace: Option<Value>,
    name: String,
    user: &'a UserInfo,
    notes: &'a Notes,
    options: Value,
    dry_run: bool,
}

/// What a request is about that is to be reviewed.
struct Subject<'a> {
    record: &'a LogicalClusterRecord,
    kind: &'a Kind,
    namespace: Option<&'a str>,
    info: &'a RequestInfo,
    user: &'a UserInfo,
    notes: &'a Notes,
}

impl Registry {
    /// The webhooks and policies that a kind's writes are shown to; `None` where there are none, which costs one read.
    async fn admission(
        &self,
        record: &LogicalClusterRecord,
        kind: &GroupResource,
    ) -> Result<Option<Arc<Admission>>, ApiError> {
        if admission::is_exempt(kind) {
            return Ok(None);
        }
        let Some(mark) = self.store().get(&keys::admission(&record.name), None).await.map_err(failure)? else {
            return Ok(None);
        };
        let key = format!("{}@{}", record.name, mark.modified);
        let admission = match self.0.admission.get(&key) {
            Some(known) => known,
            None => self.compile_admission(record, key).await?,
        };
        Ok(Some(admission).filter(|admission| !admission.is_empty()))
    }

    /// Compiles what configures the admission of a cluster, and keeps it.
    async fn compile_admission(&self, record: &LogicalClusterRecord, key: String) -> Result<Arc<Admission>, ApiError> {
        let configuration = Configuration::read(self, record).await?;
        let (registry, bytes) = (self.clone(), configuration.bytes());
        let compile = move || {
            // Somebody else may have waited for the same.
            if let Some(known) = registry.0.admission.get(&key) {
                return Ok(known);
            }
            let compiled = Arc::new(Admission::compile(&configuration)?);
            registry.0.admission.insert(&key, Arc::clone(&compiled));
            Ok(compiled)
        };
        self.workbench().work(&record.name, bytes, compile).await?
    }

    /// Who reviews what a request does to the object of this name, which is empty if the client did not give it.
    pub(super) async fn reviewer<'a>(
        &'a self,
        call: &Call<'a>,
        operation: Operation,
        name: &str,
    ) -> Result<Option<Reviewer<'a>>, ApiError> {
        let Call { record, kind, namespace, info, user, notes, .. } = *call;
        self.reviewer_of(Subject { record, kind, namespace, info, user, notes }, operation, name).await
    }

    async fn reviewer_of<'a>(
        &'a self,
        subject: Subject<'a>,
        operation: Operation,
        name: &str,
    ) -> Result<Option<Reviewer<'a>>, ApiError> {
        let Subject { record, kind, namespace, info, user, notes } = subject;
        let Some(admission) = self.admission(record, kind.resource()).await? else { return Ok(None) };
        let subresource = info.resource.as_ref().and_then(|request| request.subresource.as_deref());
        let dry_run = query::dry_run(info)?;
        Ok(Some(Reviewer {
            registry: self,
            admission,
            record,
            kind,
            operation,
            subresource,
            equivalents: self.equivalents(record, kind).await?,
            namespace: self.namespace_of(record, namespace).await?,
            name: name.to_owned(),
            user,
            notes,
            options: write_options(info, operation, dry_run),
            dry_run,
        }))
    }

    /// Has a stream to an object reviewed before it is opened, such as one of `exec` or `proxy`. `path` is what a proxy
    /// is asked for.
    ///
    /// # Errors
    /// When somebody refuses it.
    pub(crate) async fn review_stream(
        &self,
        context: &RequestContext,
        record: &LogicalClusterRecord,
        request: &ResourceRequest,
        path: &str,
    ) -> Result<(), ApiError> {
        let Some(kind) = self.definitions().find(&request.group, &request.version, &request.resource) else {
            return Ok(());
        };
        let subresource =
            kind.subresources.connect.iter().find(|known| Some(&known.name) == request.subresource.as_ref());
        // What else is connected is read or made, and its kind is no mere options.
        let Some(subresource) = subresource.filter(|known| known.kind.kind.ends_with("Options")) else { return Ok(()) };
        let name = request.name.as_deref().unwrap_or_default();
        match self.reviewer_of(Subject::of(context, record, kind, request), Operation::Connect, name).await? {
            Some(reviewer) => reviewer.judge_stream(stream_options(&context.info, &subresource.kind, path)).await,
            None => Ok(()),
        }
    }

    /// Has something reviewed that a subresource makes and does not keep, such as a token. Returns what is left of it,
    /// and what to warn of.
    ///
    /// # Errors
    /// When somebody refuses it.
    pub(crate) async fn review_made(
        &self,
        context: &RequestContext,
        mut made: Value,
    ) -> Result<(Value, Vec<String>), ApiError> {
        let (Some(request), ClusterScope::One(cluster)) = (&context.info.resource, &context.info.cluster) else {
            return Ok((made, Vec::new()));
        };
        let kind = self.definitions().find(&request.group, &request.version, &request.resource);
        let (Some(kind), Some(record)) = (kind, self.logical_cluster(cluster).await?) else {
            return Err(ApiError::no_such_path());
        };
        let name = request.name.as_deref().unwrap_or_default();
        let subject = Subject::of(context, &record, kind, request);
        let Some(reviewer) = self.reviewer_of(subject, Operation::Create, name).await? else {
            return Ok((made, Vec::new()));
        };
        let mut warnings = reviewer.mutate_twice(None, &mut made).await?;
        warnings.extend(reviewer.validate(None, Some(&made)).await?);
        Ok((made, warnings))
    }

    async fn namespace_of(
        &self,
        record: &LogicalClusterRecord,
        namespace: Option<&str>,
    ) -> Result<Option<Value>, ApiError> {
        let resource = GroupResource { group: String::new(), resource: "namespaces".into() };
        let (Some(name), Some(kind)) = (namespace, self.definitions().resource(&resource)) else { return Ok(None) };
        Ok(self.slot(&Target { record, kind, namespace: None, name }).await?.value)
    }
}

impl<'a> Subject<'a> {
    fn of(
        context: &'a RequestContext,
        record: &'a LogicalClusterRecord,
        kind: &'a Kind,
        request: &'a ResourceRequest,
    ) -> Self {
        let RequestContext { info, user, notes, .. } = context;
        Self { record, kind, namespace: request.namespace.as_deref(), info, user, notes }
    }
}

impl Reviewer<'_> {
    /// The same, with other options than a create or an update has.
    pub(super) fn with_options(self, options: Value, dry_run: bool) -> Self {
        Self { options, dry_run, ..self }
    }

    fn review<'a>(&'a self, old: Option<&'a Value>) -> Review<'a> {
        Review {
            record: self.record,
            kind: self.kind,
            operation: self.operation,
            subresource: self.subresource,
            equivalents: &self.equivalents,
            namespace: self.namespace.as_ref(),
            name: &self.name,
            user: self.user,
            notes: self.notes,
            options: &self.options,
            dry_run: self.dry_run,
            old,
        }
    }

    /// One round of changes to an object.
    pub(super) async fn mutate(
        &self,
        old: Option<&Value>,
        object: &mut Value,
        rounds: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let metadata = object["metadata"].clone();
        let warnings = self.admission.mutate(self.registry, &self.review(old), object, rounds).await?;
        if metadata.is_object() {
            keep_metadata(&metadata, object);
        }
        Ok(warnings)
    }

    /// Both rounds of changes, where the server itself completes nothing in between.
    pub(super) async fn mutate_twice(&self, old: Option<&Value>, object: &mut Value) -> Result<Vec<String>, ApiError> {
        let mut rounds = Reinvocation::default();
        let mut warnings = self.mutate(old, object, &mut rounds).await?;
        if rounds.end_first(object) {
            rounds.begin_second(object);
            warnings.extend(self.mutate(old, object, &mut rounds).await?);
        }
        Ok(warnings)
    }

    /// The last word about a write.
    pub(super) async fn validate(&self, old: Option<&Value>, new: Option<&Value>) -> Result<Vec<String>, ApiError> {
        self.admission.validate(self.registry, &self.review(old), new).await
    }

    /// Reviews a stream before it is opened; `options` say what it is for.
    async fn judge_stream(&self, mut options: Value) -> Result<(), ApiError> {
        self.mutate_twice(None, &mut options).await?;
        self.validate(None, Some(&options)).await?;
        Ok(())
    }

    /// Reviews what has no object to change: a deletion.
    pub(super) async fn judge(&self, old: &Value) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.mutate_twice(Some(old), &mut Value::Null).await?;
        warnings.extend(self.validate(Some(old), None).await?);
        Ok(warnings)
    }
}

/// Puts back what admission may not change of metadata. It may say who manages what, if that can be read.
fn keep_metadata(before: &Value, object: &mut Value) {
    let metadata = meta::of(object);
    for field in SYSTEM_FIELDS {
        meta::set(metadata, field, before.get(field).cloned());
    }
    let managed = metadata.get("managedFields");
    if managed != before.get("managedFields") && ManagedFields::decode(managed).is_none() {
        meta::set(metadata, "managedFields", before.get("managedFields").cloned());
    }
}

/// What a stream is for, as an object of its subresource's kind.
fn stream_options(info: &RequestInfo, kind: &GroupVersionKind, path: &str) -> Value {
    let mut options = json!({"kind": kind.kind, "apiVersion": kind.api_version()});
    if !path.is_empty() {
        options["path"] = path.into();
    }
    let mut lists: [(&str, Vec<Value>); 2] = [("command", Vec::new()), ("ports", Vec::new())];
    for (name, value) in &info.query {
        match name.as_str() {
            "stdin" | "stdout" | "stderr" | "tty" if query::flag(info, name) => options[name] = true.into(),
            "container" => options[name] = value.as_str().into(),
            "command" => lists[0].1.push(value.as_str().into()),
            "ports" => lists[1].1.extend(value.split(',').filter_map(|port| port.parse::<u16>().ok()).map(Value::from)),
            _ => {}
        }
    }
    for (name, values) in lists.into_iter().filter(|(_, values)| !values.is_empty()) {
        options[name] = values.into();
    }
    options
}

/// `CreateOptions` or `UpdateOptions`, which stand for those of a patch too.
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
        if let Some(given) = query::given(info, field) {
            options[field] = given.into();
        }
    }
    options
}
