//! Reads what decides about a write, and lets `apimachinery` decide.
//!
//! A new object is completed before its kind prepares and validates it, and checked after; an update is checked
//! only. Quotas are last, see [`super::quota`].

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::update::{Change, Part};
use super::write::{Namespace, Target};
use super::{Call, Registry, meta};
use crate::admission::GROUP;
use crate::admission::policies::note_types;
use crate::audit::Notes;
use crate::authorization::node::node_of;
use apimachinery::auth::UserInfo;
use apimachinery::builtin::admission::{self, Surroundings, classes, limits, security, signers};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;

/// A write that asks to be admitted.
#[derive(Clone, Copy)]
pub(super) struct Asking<'a> {
    pub(super) record: &'a LogicalClusterRecord,
    pub(super) kind: &'a Kind,
    pub(super) user: &'a UserInfo,
    pub(super) notes: &'a Notes,
    /// The object's namespace, if it has one.
    pub(super) namespace: Option<&'a Namespace>,
}

impl Asking<'_> {
    fn namespace_name(&self) -> Option<&str> {
        self.namespace.map(|namespace| namespace.name.as_str())
    }

    fn is(&self, resource: &str) -> bool {
        is_core(self.kind.resource(), resource)
    }

    fn forbidden(&self, object: &Value, why: &str) -> ApiError {
        forbidden(self.kind, meta::field(object, "name"), why)
    }
}

pub(super) fn is_core(kind: &GroupResource, resource: &str) -> bool {
    kind.group.is_empty() && kind.resource == resource
}

pub(super) fn forbidden(kind: &Kind, name: &str, why: &str) -> ApiError {
    let GroupResource { group, resource } = kind.resource();
    ApiError::forbidden(group, resource, name, why)
}

impl Registry {
    /// Completes a new object with what others say of it, and returns those that are asked again when it is
    /// checked.
    pub(super) async fn complete_new(&self, asking: Asking<'_>, object: &mut Value) -> Result<Surroundings, ApiError> {
        if asking.is("pods") {
            let around = self.surroundings(asking, object).await?;
            admission::complete(object, &around).map_err(|why| asking.forbidden(object, &why))?;
            return Ok(around);
        }
        if asking.is("nodes") {
            admission::taint_new(object);
        }
        if let Some(classified) = classes::Classified::of(asking.kind.resource())
            && classified.is_open(object)
        {
            let classes = self.all(asking.record, &classified.classes(), None).await?;
            classified.complete(object, &classes);
        }
        Ok(Surroundings::default())
    }

    async fn surroundings(&self, asking: Asking<'_>, pod: &Value) -> Result<Surroundings, ApiError> {
        let (record, namespace) = (asking.record, asking.namespace_name());
        let needs = admission::needs(pod);
        let classes = priority_classes();
        let priority_classes = match needs.priority_class {
            Some(name) => self.named(record, &classes, None, Some(name)).await?.into_iter().collect(),
            None => self.all(record, &classes, None).await?,
        };
        let runtimes = GroupResource { group: "node.k8s.io".into(), resource: "runtimeclasses".into() };
        Ok(Surroundings {
            limit_ranges: self.limit_ranges(record, namespace).await?,
            service_account: self.named(record, &core("serviceaccounts"), namespace, needs.service_account).await?,
            priority_classes,
            runtime_class: self.named(record, &runtimes, None, needs.runtime_class).await?,
        })
    }

    /// Checks a new object that is complete and valid; returns what to warn of.
    pub(super) async fn check_new(
        &self,
        asking: Asking<'_>,
        around: &Surroundings,
        object: &mut Value,
    ) -> Result<Vec<String>, ApiError> {
        if let Some(node) = node_of(asking.user).filter(|_| asking.is("nodes")) {
            admission::check_own(node, object, &Value::Null).map_err(|why| asking.forbidden(object, &why))?;
        }
        if asking.is("pods") {
            admission::check(object, around).map_err(|why| asking.forbidden(object, &why))?;
        } else if asking.is("persistentvolumeclaims") {
            let ranges = self.limit_ranges(asking.record, asking.namespace_name()).await?;
            limits::check_claim(object, None, &ranges).map_err(|why| asking.forbidden(object, &why))?;
        } else if asking.is("secrets") {
            self.fill_account_token(asking.record, object).await?;
        } else if asking.is("namespaces") {
            check_labels(asking.kind, object, None)?;
        } else if *asking.kind.resource() == priority_classes() {
            self.check_default(asking.record, asking.kind, object).await?;
        } else if signers::is_request(asking.kind.resource()) {
            super::signers::receive(asking, object)?;
        } else if is_policy(asking.kind.resource()) {
            note_types(self, asking.record, object).await?;
        }
        match asking.namespace.filter(|_| security::concerns(asking.kind.resource())) {
            Some(namespace) => judge(asking.kind, namespace.value()?, object, asking.notes),
            None => Ok(Vec::new()),
        }
    }

    /// Checks an update that is valid, and completes it where that is the answer to it; returns what to warn of.
    pub(super) async fn check_update(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        change: Change<'_>,
        old: &Value,
        new: &mut Value,
    ) -> Result<Vec<String>, ApiError> {
        let part = change.part;
        let Target { record, kind, namespace, name } = *target;
        let resource = kind.resource();
        let refused = |why: String| forbidden(kind, name, &why);
        let storage = classes::Classified::Claims.classes();
        match node_of(call.user) {
            Some(node) if is_core(resource, "nodes") => admission::check_own(node, new, old).map_err(refused)?,
            Some(node) if is_core(resource, "pods") => admission::check_pod_status(node, new, old).map_err(refused)?,
            _ => {}
        }
        if signers::is_request(resource) {
            super::signers::check_right(call, change.part, old, new).map_err(refused)?;
            super::signers::decide(record, change, old, new, self.options().certificate_lifetime);
            return Ok(Vec::new());
        }
        if part == Part::Status {
            return Ok(Vec::new());
        }
        if is_core(resource, "namespaces") {
            return self.check_namespace(target, old, new).await;
        }
        if is_core(resource, "secrets") {
            self.fill_account_token(record, new).await?;
        }
        if is_policy(resource) && new["spec"] != old["spec"] {
            note_types(self, record, new).await?;
        }
        if *resource == priority_classes() {
            self.check_default(record, kind, new).await?;
        }
        if is_core(resource, "persistentvolumeclaims") && new["spec"]["resources"] != old["spec"]["resources"] {
            let ranges = self.limit_ranges(record, namespace).await?;
            limits::check_claim(new, Some(old), &ranges).map_err(refused)?;
            if classes::grows(new, old) {
                let class = self.named(record, &storage, None, classes::of_claim(new)).await?;
                classes::check_growth(old, class.as_ref()).map_err(refused)?;
            }
        }
        let is_pod = is_core(resource, "pods");
        if is_pod && new["spec"] != old["spec"] && part != Part::Main {
            let ranges = self.limit_ranges(record, namespace).await?;
            limits::check_pod(new, Some(old), &ranges).map_err(refused)?;
        }
        let looked_at = security::concerns(resource) && (!is_pod || security::matters(new, old));
        match self.named(record, &core("namespaces"), None, namespace.filter(|_| looked_at)).await? {
            Some(namespace) => judge(kind, &namespace, new, call.notes),
            None => Ok(Vec::new()),
        }
    }

    /// Refuses a second PriorityClass for Pods that name none.
    async fn check_default(&self, record: &LogicalClusterRecord, kind: &Kind, class: &Value) -> Result<(), ApiError> {
        if class["globalDefault"] != true {
            return Ok(());
        }
        let classes = self.list_values(kind, record, None).await?;
        admission::check_default(class, &classes).map_err(|why| forbidden(kind, meta::field(class, "name"), &why))
    }

    /// Checks the labels of a namespace, and tells of its Pods when it begins to demand more of them.
    async fn check_namespace(&self, target: &Target<'_>, old: &Value, new: &Value) -> Result<Vec<String>, ApiError> {
        check_labels(target.kind, new, Some(old))?;
        if !security::tightens(new, old) {
            return Ok(Vec::new());
        }
        let mut pods = self.all(target.record, &core("pods"), Some(target.name)).await?;
        let all = pods.len();
        pods.truncate(security::MAX_PODS);
        Ok(security::review(new, &pods, all))
    }

    async fn limit_ranges(
        &self,
        record: &LogicalClusterRecord,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        self.all(record, &core("limitranges"), namespace).await
    }

    /// Reads every object of a built-in kind.
    pub(crate) async fn all(
        &self,
        record: &LogicalClusterRecord,
        resource: &GroupResource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        match self.definitions().resource(resource) {
            Some(kind) => self.list_values(kind, record, namespace).await,
            None => Ok(Vec::new()),
        }
    }

    /// Reads an object of a built-in kind; `None` without a name.
    pub(super) async fn named(
        &self,
        record: &LogicalClusterRecord,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<Value>, ApiError> {
        let (Some(name), Some(kind)) = (name, self.definitions().resource(resource)) else {
            return Ok(None);
        };
        Ok(self.slot(&Target { record, kind, namespace, name }).await?.value)
    }
}

pub(super) fn core(resource: &str) -> GroupResource {
    GroupResource { group: String::new(), resource: resource.to_owned() }
}

/// Whether it is a kind of objects whose expressions may be about fields that there are not.
fn is_policy(kind: &GroupResource) -> bool {
    kind.group == GROUP && kind.resource == "validatingadmissionpolicies"
}

fn priority_classes() -> GroupResource {
    GroupResource { group: "scheduling.k8s.io".into(), resource: "priorityclasses".into() }
}

/// Refuses a namespace with labels that demand something unknown, unless it had them already.
fn check_labels(kind: &Kind, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let (_, errors) = security::Policy::of(new);
    if errors.is_empty() || old.is_some_and(|old| security::Policy::of(old).1 == errors) {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.gvk.group, &kind.gvk.kind, meta::field(new, "name"), &errors))
}

/// Refuses or warns of Pods that their namespace does not want.
fn judge(kind: &Kind, namespace: &Value, object: &Value, notes: &Notes) -> Result<Vec<String>, ApiError> {
    let verdict = security::judge(namespace, kind.resource(), object);
    if let Some(audit) = verdict.audit {
        notes.add("pod-security.kubernetes.io/audit-violations", || audit);
    }
    match verdict.forbidden {
        Some(why) => Err(forbidden(kind, meta::field(object, "name"), &why)),
        None => Ok(verdict.warning.into_iter().collect()),
    }
}
