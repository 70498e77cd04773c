//! Resolves the `paramKind` of a policy and the `paramRef` of a binding.

use super::policy::string_or_empty;
use crate::admission::Review;
use crate::storage::{Kind, LogicalClusterRecord, Reader};
use apimachinery::selector::LabelSelector;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::sync::{Arc, OnceLock};

/// The kind of a policy's parameters.
#[derive(Debug)]
pub(super) struct ParamKind {
    group: String,
    version: String,
    kind: String,
    /// The resource name, cached because lookup by resource is faster than lookup by kind.
    plural: OnceLock<String>,
}

/// Selects the parameter objects of a binding.
#[derive(Debug)]
pub(super) struct ParamRef {
    /// The namespace of the parameter objects. If it is empty, the request's namespace is used.
    namespace: String,
    selector: ParamSelector,
    /// Whether `parameterNotFoundAction` is `Deny`.
    deny_if_missing: bool,
}

#[derive(Debug)]
enum ParamSelector {
    Name(String),
    Labels(Result<LabelSelector, String>),
}

impl ParamKind {
    pub(super) fn parse(kind: &Value) -> Self {
        let version = string_or_empty(&kind["apiVersion"]);
        let (group, version) = version.split_once('/').unwrap_or(("", &version));
        let (group, version) = (group.to_owned(), version.to_owned());
        Self { group, version, kind: string_or_empty(&kind["kind"]), plural: OnceLock::new() }
    }

    /// Looks up the kind in a cluster.
    pub(super) async fn find(
        &self,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        if let Some(plural) = self.plural.get() {
            let candidate = reader.kind(cluster_record, &self.group, &self.version, plural).await?;
            if let Some(kind) = candidate.filter(|candidate| candidate.gvk.kind == self.kind) {
                return Ok(Some(kind));
            }
        }
        let found = reader.find_kind(cluster_record, &self.group, &self.version, &self.kind).await?;
        if let Some(found) = &found {
            // A concurrent request may have cached the name already.
            let _ = self.plural.set(found.names.plural.clone());
        }
        Ok(found)
    }

    pub(super) fn not_found_message(&self) -> String {
        let Self { group, version, kind, .. } = self;
        format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")
    }
}

impl ParamRef {
    pub(super) fn parse(reference: &Value) -> Self {
        let selector = match reference["name"].as_str() {
            Some(name) if !name.is_empty() => ParamSelector::Name(name.to_owned()),
            _ => {
                ParamSelector::Labels(LabelSelector::from_object(&reference["selector"]).map_err(|error| error.message))
            }
        };
        let deny_if_missing = reference["parameterNotFoundAction"] == "Deny";
        Self { namespace: string_or_empty(&reference["namespace"]), selector, deny_if_missing }
    }

    /// Reads the parameter objects. The inner error describes a misconfigured binding.
    pub(super) async fn find(
        &self,
        reader: &Reader,
        review: &Review<'_>,
        kind: &Kind,
    ) -> Result<Result<Vec<Value>, String>, ApiError> {
        let namespace = match self.lookup_namespace(kind.is_namespaced(), review.namespace_name()) {
            Ok(namespace) => namespace,
            Err(error) => return Ok(Err(error.into())),
        };
        let found = match &self.selector {
            ParamSelector::Name(name) => {
                reader.object(review.cluster_record, kind, namespace, name).await?.into_iter().collect()
            }
            ParamSelector::Labels(Ok(labels)) => {
                reader.list_by_labels(review.cluster_record, kind, namespace, labels).await?
            }
            ParamSelector::Labels(Err(error)) => return Ok(Err(error.clone())),
        };
        if found.is_empty() && self.deny_if_missing {
            return Ok(Err("no params found for policy binding with `Deny` parameterNotFoundAction".into()));
        }
        Ok(Ok(found))
    }

    /// The namespace in which to look up the parameters.
    fn lookup_namespace<'a>(
        &'a self,
        namespaced: bool,
        request_namespace: &'a str,
    ) -> Result<Option<&'a str>, &'static str> {
        match (namespaced, self.namespace.as_str()) {
            (false, "") => Ok(None),
            (false, _) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`"),
            (true, "") if request_namespace.is_empty() => {
                Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")
            }
            (true, "") => Ok(Some(request_namespace)),
            (true, namespace) => Ok(Some(namespace)),
        }
    }
}
