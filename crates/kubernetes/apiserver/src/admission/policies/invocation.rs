//! Matches policies and bindings against a request, and prepares the inputs of their expressions.

use super::denial::Denial;
use super::policy::{Binding, Policy, PolicyBody};
use crate::admission::{Permissions, Review};
use crate::concurrency::offload;
use crate::expressions::Inputs;
use crate::storage::{Kind, Reader};
use apimachinery::admission_rules::{Criteria, Write};
use apimachinery::definition::ResourceDefinition;
use apimachinery::size::Size;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum memory of the invocations in one phase of a request.
const MAX_INVOCATION_BYTES: usize = 32 << 20;

const NULL: &Value = &Value::Null;

/// The state that all policy evaluations of one request share.
pub(super) struct PolicyContext<'a> {
    reader: &'a Reader,
    pub(super) review: &'a Review<'a>,
    /// The other versions to which the object can be converted.
    equivalent_kinds: &'a [Arc<Kind>],
    /// Loaded when a policy first uses `authorizer`.
    permissions: OnceLock<Permissions<'a>>,
    /// An empty rule set that stands in for `permissions` until that is loaded.
    no_permissions: Permissions<'a>,
    /// The total size of the invocations so far.
    invocation_bytes: AtomicUsize,
}

/// One evaluation of a policy, for one binding and one parameter object.
#[derive(Debug)]
pub(super) struct Invocation<'a> {
    pub(super) binding: &'a Binding,
    /// The version that the policy matched, if it differs from the request's.
    equivalent: Option<Arc<Kind>>,
    /// Null if the policy has no parameters.
    pub(super) params: Value,
}

/// The request and its objects, converted to the version that a policy matched.
pub(super) struct VersionedRequest<'v> {
    pub(super) object: Cow<'v, Value>,
    old: Cow<'v, Value>,
    request: Value,
}

impl<'a> PolicyContext<'a> {
    pub(super) fn new(reader: &'a Reader, review: &'a Review<'a>) -> Self {
        // Subresources are never converted.
        let equivalent_kinds = if review.subresource.is_none() { review.equivalent_kinds } else { &[] };
        let no_permissions = Permissions::none(review);
        Self {
            reader,
            review,
            equivalent_kinds,
            permissions: OnceLock::new(),
            no_permissions,
            invocation_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns `None` if `criteria` do not match, `Some(None)` if they match the request's own version, and otherwise
    /// the equivalent version that they match.
    fn match_version(&self, criteria: &Criteria, object: Option<&Value>) -> Option<Option<Arc<Kind>>> {
        let review = self.review;
        let equivalent_kinds: Vec<&ResourceDefinition> = self.equivalent_kinds.iter().map(|kind| &***kind).collect();
        let matched_kind = criteria.matches(&Write {
            operation: review.operation,
            kind: review.kind,
            equivalents: &equivalent_kinds,
            subresource: review.subresource.unwrap_or_default(),
            name: review.name,
            namespace: review.namespace,
            object,
            old: review.old,
        })?;
        Some(self.equivalent_kinds.iter().find(|equivalent| equivalent.gvk == matched_kind.gvk).cloned())
    }

    /// Fails if there are too many invocations. Every binding can select every parameter object.
    fn count_invocations(&self, params: &[Value]) -> Result<(), ApiError> {
        let bytes: usize =
            params.iter().map(|params| size_of::<Invocation<'_>>() + Size::of(params).decoded_bytes).sum();
        if self.invocation_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= MAX_INVOCATION_BYTES {
            return Ok(());
        }
        let message = format!(
            "the parameters of the admission policies that match this request need more than {MAX_INVOCATION_BYTES} \
             bytes of memory: use fewer bindings, or select fewer parameter objects"
        );
        Err(ApiError::new(413, "RequestEntityTooLarge", message))
    }

    /// Lists the evaluations of `policy` for this request. A misconfigured policy or binding yields a denial instead.
    pub(super) async fn invocations<T: PolicyBody>(
        &self,
        policy: &'a Policy<T>,
        object: Option<&Value>,
    ) -> Result<Vec<Result<Invocation<'a>, Denial>>, ApiError> {
        offload::checkpoint().await?;
        let equivalent = match &policy.criteria {
            Ok(criteria) => match self.match_version(criteria, object) {
                Some(equivalent) => equivalent,
                None => return Ok(Vec::new()),
            },
            Err(error) => return Ok(vec![Err(policy.misconfigured(None, error))]),
        };
        let param_kind = match &policy.param_kind {
            None => None,
            Some(param_kind) => match param_kind.find(self.reader, self.review.cluster_record).await? {
                Some(kind) => Some(kind),
                None => return Ok(vec![Err(policy.misconfigured(None, &param_kind.not_found_message()))]),
            },
        };
        let mut invocations = Vec::new();
        for binding in &policy.bindings {
            offload::checkpoint().await?;
            let matched = binding.criteria.as_ref().map(|criteria| self.match_version(criteria, object).is_some());
            let params = match (matched, &param_kind, &binding.params) {
                (Ok(false), ..) => continue,
                (Ok(true), Some(kind), Some(reference)) => reference.find(self.reader, self.review, kind).await?,
                // Without both `paramKind` and `paramRef`, `params` is null.
                (Ok(true), ..) => Ok(vec![Value::Null]),
                (Err(error), ..) => Err(error.clone()),
            };
            match params {
                Ok(params) => {
                    self.count_invocations(&params)?;
                    let invocation = |params| Ok(Invocation { binding, equivalent: equivalent.clone(), params });
                    invocations.extend(params.into_iter().map(invocation));
                }
                Err(error) => invocations.push(Err(policy.misconfigured(Some(binding), &error))),
            }
        }
        Ok(invocations)
    }

    /// Converts the request to the version that the policy matched.
    pub(super) async fn convert<'v>(
        &'v self,
        invocation: &Invocation<'_>,
        object: Option<&'v Value>,
    ) -> Result<VersionedRequest<'v>, ApiError> {
        Ok(VersionedRequest {
            request: self.review.request(object, self.kind(invocation)),
            object: self.convert_object(invocation, object).await?,
            old: self.convert_object(invocation, self.review.old).await?,
        })
    }

    async fn convert_object<'v>(
        &self,
        invocation: &Invocation<'_>,
        object: Option<&'v Value>,
    ) -> Result<Cow<'v, Value>, ApiError> {
        match (object, &invocation.equivalent) {
            (Some(object), Some(equivalent)) => self
                .reader
                .convert_version(self.review.cluster_record, self.review.kind, equivalent, object)
                .await
                .map(Cow::Owned),
            _ => Ok(Cow::Borrowed(object.unwrap_or(NULL))),
        }
    }

    /// The version that the policy matched.
    pub(super) fn kind<'k>(&'k self, invocation: &'k Invocation<'_>) -> &'k Kind {
        invocation.equivalent.as_deref().unwrap_or(self.review.kind)
    }

    /// Converts a mutated object back to the request's version.
    pub(super) async fn convert_back(&self, invocation: &Invocation<'_>, object: Value) -> Result<Value, ApiError> {
        match &invocation.equivalent {
            Some(equivalent) => {
                self.reader.convert_version(self.review.cluster_record, equivalent, self.review.kind, &object).await
            }
            None => Ok(object),
        }
    }

    /// Builds the CEL inputs for one evaluation.
    pub(super) async fn inputs<'v, T>(
        &'v self,
        policy: &Policy<T>,
        invocation: &'v Invocation<'_>,
        versioned: &'v VersionedRequest<'_>,
    ) -> Result<Inputs<'v>, ApiError> {
        if policy.uses_authorizer && self.permissions.get().is_none() {
            let permissions = Permissions::read(self.reader, self.review).await?;
            // Policies run sequentially, so the cell is still empty.
            let _ = self.permissions.set(permissions);
        }
        Ok(Inputs {
            object: &versioned.object,
            old: &versioned.old,
            request: &versioned.request,
            namespace: self.review.namespace.unwrap_or(NULL),
            params: &invocation.params,
            authorizer: self.permissions.get().unwrap_or(&self.no_permissions),
        })
    }
}
