//! The parameters of policies: objects of any kind, which bindings name or select.

use super::policy::text;
use crate::admission::Review;
use crate::registry::{Kind, LogicalClusterRecord, Registry};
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
    /// What it is served as, once that is known: it is quicker to find by that.
    plural: OnceLock<String>,
}

/// Which objects a binding gives to its policy.
#[derive(Debug)]
pub(super) struct ParamRef {
    /// Empty for that of the write.
    namespace: String,
    which: Which,
    /// Whether it is a failure that there are none.
    required: bool,
}

#[derive(Debug)]
enum Which {
    Named(String),
    Selected(Result<LabelSelector, String>),
}

impl ParamKind {
    pub(super) fn read(kind: &Value) -> Self {
        let version = text(&kind["apiVersion"]);
        let (group, version) = version.split_once('/').unwrap_or(("", &version));
        let (group, version) = (group.to_owned(), version.to_owned());
        Self { group, version, kind: text(&kind["kind"]), plural: OnceLock::new() }
    }

    /// The kind as a cluster serves it now.
    pub(super) async fn find(
        &self,
        registry: &Registry,
        record: &LogicalClusterRecord,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        if let Some(plural) = self.plural.get() {
            let known = registry.kind(record, &self.group, &self.version, plural).await?;
            if let Some(kind) = known.filter(|known| known.gvk.kind == self.kind) {
                return Ok(Some(kind));
            }
        }
        let found = registry.kind_of(record, &self.group, &self.version, &self.kind).await?;
        if let Some(found) = &found {
            // Who was first, was right too.
            let _ = self.plural.set(found.names.plural.clone());
        }
        Ok(found)
    }

    pub(super) fn not_found(&self) -> String {
        let Self { group, version, kind, .. } = self;
        format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")
    }
}

impl ParamRef {
    pub(super) fn read(reference: &Value) -> Self {
        let which = match reference["name"].as_str() {
            Some(name) if !name.is_empty() => Which::Named(name.to_owned()),
            _ => Which::Selected(LabelSelector::from_object(&reference["selector"]).map_err(|why| why.message)),
        };
        let required = reference["parameterNotFoundAction"] == "Deny";
        Self { namespace: text(&reference["namespace"]), which, required }
    }

    /// The objects, or why there can be none.
    pub(super) async fn find(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        kind: &Kind,
    ) -> Result<Result<Vec<Value>, String>, ApiError> {
        let namespace = match self.place(kind.is_namespaced(), review.namespace_name()) {
            Ok(namespace) => namespace,
            Err(why) => return Ok(Err(why.into())),
        };
        let found = match &self.which {
            Which::Named(name) => registry.object(review.record, kind, namespace, name).await?.into_iter().collect(),
            Which::Selected(Ok(labels)) => registry.selected(review.record, kind, namespace, labels).await?,
            Which::Selected(Err(why)) => return Ok(Err(why.clone())),
        };
        if found.is_empty() && self.required {
            return Ok(Err("no params found for policy binding with `Deny` parameterNotFoundAction".into()));
        }
        Ok(Ok(found))
    }

    /// The namespace that they are in.
    fn place<'a>(&'a self, namespaced: bool, of_write: &'a str) -> Result<Option<&'a str>, &'static str> {
        match (namespaced, self.namespace.as_str()) {
            (false, "") => Ok(None),
            (false, _) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`"),
            (true, "") if of_write.is_empty() => {
                Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")
            }
            (true, "") => Ok(Some(of_write)),
            (true, namespace) => Ok(Some(namespace)),
        }
    }
}
