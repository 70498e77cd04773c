//! Which bindings of which policies a write calls, and what they get to see of it.

use super::policy::{Binding, Body, Policy};
use super::refusal::Refusal;
use crate::admission::{Permissions, Review};
use crate::expressions::Inputs;
use crate::registry::{Kind, Registry};
use apimachinery::admission_rules::{Criteria, Write};
use apimachinery::definition::ResourceDefinition;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

const NOTHING: &Value = &Value::Null;

/// A write and what policies may ask about it.
pub(super) struct Subject<'a> {
    registry: &'a Registry,
    pub(super) review: &'a Review<'a>,
    /// The other versions that it can be shown in.
    others: &'a [Arc<Kind>],
    /// Read when the first policy asks for them.
    permissions: OnceLock<Permissions<'a>>,
    nobody: Permissions<'a>,
}

/// One turn of a policy.
#[derive(Debug)]
pub(super) struct Invocation<'a> {
    pub(super) binding: &'a Binding,
    /// The version that the policy is written for, unless it is the client's.
    other: Option<Arc<Kind>>,
    /// Null if it has none.
    pub(super) params: Value,
}

/// A write as a policy sees it.
pub(super) struct Shown<'v> {
    pub(super) object: Cow<'v, Value>,
    old: Cow<'v, Value>,
    request: Value,
}

impl<'a> Subject<'a> {
    pub(super) fn new(registry: &'a Registry, review: &'a Review<'a>) -> Self {
        // Subresources are shown as they are.
        let others = if review.subresource.is_none() { review.equivalents } else { &[] };
        let nobody = Permissions::none(review);
        Self { registry, review, others, permissions: OnceLock::new(), nobody }
    }

    /// The version that these criteria want to see a write in, if they want to see it: another one, or the client's.
    fn wanted(&self, criteria: &Criteria, object: Option<&Value>) -> Option<Option<Arc<Kind>>> {
        let review = self.review;
        let equivalents: Vec<&ResourceDefinition> = self.others.iter().map(|kind| &***kind).collect();
        let found = criteria.matches(&Write {
            operation: review.operation,
            kind: review.kind,
            equivalents: &equivalents,
            subresource: review.subresource.unwrap_or_default(),
            name: review.name,
            namespace: review.namespace,
            object,
            old: review.old,
        })?;
        Some(self.others.iter().find(|other| other.gvk == found.gvk).cloned())
    }

    /// The turns of a policy in this write, or why it cannot have one that it should have.
    pub(super) async fn invocations<T: Body>(
        &self,
        policy: &'a Policy<T>,
        object: Option<&Value>,
    ) -> Result<Vec<Result<Invocation<'a>, Refusal>>, ApiError> {
        let other = match &policy.criteria {
            Ok(criteria) => match self.wanted(criteria, object) {
                Some(other) => other,
                None => return Ok(Vec::new()),
            },
            Err(why) => return Ok(vec![Err(policy.misconfigured(None, why))]),
        };
        let param_kind = match &policy.param_kind {
            None => None,
            Some(wanted) => match wanted.find(self.registry, self.review.record).await? {
                Some(kind) => Some(kind),
                None => return Ok(vec![Err(policy.misconfigured(None, &wanted.not_found()))]),
            },
        };
        let mut turns = Vec::new();
        for binding in &policy.bindings {
            let wanted = binding.criteria.as_ref().map(|criteria| self.wanted(criteria, object).is_some());
            let params = match (wanted, &param_kind, &binding.params) {
                (Ok(false), ..) => continue,
                (Ok(true), Some(kind), Some(reference)) => reference.find(self.registry, self.review, kind).await?,
                // The policy is to do without.
                (Ok(true), ..) => Ok(vec![Value::Null]),
                (Err(why), ..) => Err(why.clone()),
            };
            match params {
                Ok(params) => {
                    let turn = |params| Ok(Invocation { binding, other: other.clone(), params });
                    turns.extend(params.into_iter().map(turn));
                }
                Err(why) => turns.push(Err(policy.misconfigured(Some(binding), &why))),
            }
        }
        Ok(turns)
    }

    /// The write in the version that a policy wants to see.
    pub(super) async fn show<'v>(
        &'v self,
        turn: &Invocation<'_>,
        object: Option<&'v Value>,
    ) -> Result<Shown<'v>, ApiError> {
        Ok(Shown {
            request: self.review.request(object, self.kind(turn)),
            object: self.show_one(turn, object).await?,
            old: self.show_one(turn, self.review.old).await?,
        })
    }

    async fn show_one<'v>(&self, turn: &Invocation<'_>, object: Option<&'v Value>) -> Result<Cow<'v, Value>, ApiError> {
        match (object, &turn.other) {
            (Some(object), Some(other)) => {
                self.registry.in_version(self.review.record, self.review.kind, other, object).await.map(Cow::Owned)
            }
            _ => Ok(Cow::Borrowed(object.unwrap_or(NOTHING))),
        }
    }

    /// The version that a policy sees.
    pub(super) fn kind<'k>(&'k self, turn: &'k Invocation<'_>) -> &'k Kind {
        turn.other.as_deref().unwrap_or(self.review.kind)
    }

    /// An object that a policy has changed, in the client's version again.
    pub(super) async fn take_back(&self, turn: &Invocation<'_>, object: Value) -> Result<Value, ApiError> {
        match &turn.other {
            Some(other) => self.registry.in_version(self.review.record, other, self.review.kind, &object).await,
            None => Ok(object),
        }
    }

    /// What a policy's expressions read.
    pub(super) async fn inputs<'v, T>(
        &'v self,
        policy: &Policy<T>,
        turn: &'v Invocation<'_>,
        shown: &'v Shown<'_>,
    ) -> Result<Inputs<'v>, ApiError> {
        if policy.asks && self.permissions.get().is_none() {
            let read = Permissions::read(self.registry, self.review).await?;
            // Nobody else reads them for this write.
            let _ = self.permissions.set(read);
        }
        Ok(Inputs {
            object: &shown.object,
            old: &shown.old,
            request: &shown.request,
            namespace: self.review.namespace.unwrap_or(NOTHING),
            params: &turn.params,
            authorizer: self.permissions.get().unwrap_or(&self.nobody),
        })
    }
}
