//! ValidatingAdmissionPolicies and MutatingAdmissionPolicies.

mod annotations;
mod denial;
mod invocation;
mod mutation;
mod params;
mod policy;
#[cfg(test)]
mod tests;
mod types;
mod validation;

pub(crate) use types::type_check_policy;

use super::configuration::{
    Configuration, MUTATING_BINDINGS, MUTATING_POLICIES, VALIDATING_BINDINGS, VALIDATING_POLICIES,
};
use super::{Reinvocation, Review};
use crate::concurrency::offload;
use crate::expressions::Inputs;
use crate::storage::Reader;
use crate::storage::defaulting::check_mutated_size;
use annotations::PolicyAnnotations;
use apimachinery::builtin::components;
use apimachinery::definition::GroupVersionKind;
use apimachinery::schema::Schema;
use apimachinery::status::ApiError;
use denial::Denial;
use invocation::{Invocation, PolicyContext};
use mutation::Mutations;
use policy::{Binding, Policy, PolicyBody};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use validation::{PolicyResult, Validations, Violation};

/// Maximum denials, and maximum warnings, per phase of a request.
const MAX_MESSAGES: usize = 100;

/// The policies of a cluster that have at least one binding, sorted by name.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    validating: Vec<Policy<Validations>>,
    mutating: Vec<Policy<Mutations>>,
}

impl Policies {
    pub(crate) fn compile(configuration: &Configuration) -> Self {
        Self {
            validating: compile_bound_policies(
                configuration.objects(VALIDATING_POLICIES),
                configuration.objects(VALIDATING_BINDINGS),
            ),
            mutating: compile_bound_policies(
                configuration.objects(MUTATING_POLICIES),
                configuration.objects(MUTATING_BINDINGS),
            ),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.validating.is_empty() && self.mutating.is_empty()
    }

    /// Applies the mutating policies to `object`, which is null for a delete. Returns warnings.
    ///
    /// # Errors
    /// If a policy with `failurePolicy: Fail` cannot be evaluated.
    pub(crate) async fn mutate(
        &self,
        reader: &Reader,
        review: &Review<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        if self.mutating.is_empty() || object.is_null() {
            return Ok(Vec::new());
        }
        let context = PolicyContext::new(reader, review);
        // Policies are matched against the object as it was before any of them ran.
        let mut invocations = Vec::new();
        for policy in &self.mutating {
            let matched = context.invocations(policy, Some(object)).await?;
            invocations.extend(matched.into_iter().map(|invocation| (policy, invocation)));
        }
        let mut denials = Vec::new();
        for (policy, invocation) in invocations {
            let failures = match invocation {
                Ok(invocation) => apply_mutations(&context, policy, &invocation, object, reinvocation).await?,
                Err(error) => vec![error],
            };
            denials.extend(failures.into_iter().filter(|_| policy.fails_closed));
            denials.truncate(MAX_MESSAGES);
        }
        denial::check_mutations(review, object, &denials)?;
        Ok(Vec::new())
    }

    /// Evaluates the validating policies. Returns warnings.
    ///
    /// # Errors
    /// If a policy denies the request, or cannot be evaluated and has `failurePolicy: Fail`.
    pub(crate) async fn validate(
        &self,
        reader: &Reader,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        if self.validating.is_empty() {
            return Ok(Vec::new());
        }
        let context = PolicyContext::new(reader, review);
        let (mut denials, mut warnings, mut annotations) = (Vec::new(), Vec::new(), PolicyAnnotations::default());
        for policy in &self.validating {
            for invocation in context.invocations(policy, object).await? {
                match invocation {
                    Ok(invocation) => {
                        let versioned = context.convert(&invocation, object).await?;
                        let inputs = context.inputs(policy, &invocation, &versioned).await?;
                        let outcome = offload::off_worker(|| policy.evaluate(inputs));
                        let (denied, warned) = apply_actions(policy, invocation.binding, outcome, &mut annotations);
                        denials.extend(denied);
                        warnings.extend(warned);
                    }
                    Err(error) => denials.extend(policy.fails_closed.then_some(error)),
                }
                denials.truncate(MAX_MESSAGES);
                warnings.truncate(MAX_MESSAGES);
                offload::checkpoint().await?;
            }
        }
        annotations.add_to(review.annotations);
        denial::check_validations(review, object, &denials)?;
        Ok(warnings)
    }
}

/// Compiles the policies that have a binding.
fn compile_bound_policies<T: PolicyBody>(policies: &[Value], bindings: &[Value]) -> Vec<Policy<T>> {
    let mut by_policy: HashMap<&Value, Vec<&Value>> = HashMap::new();
    for binding in bindings {
        by_policy.entry(&binding["spec"]["policyName"]).or_default().push(binding);
    }
    let compile = |policy: &Value| Some(Policy::compile(policy, by_policy.get(&policy["metadata"]["name"])?));
    policies.iter().filter_map(compile).collect()
}

/// Applies the mutations of one policy to `object`, and returns their failures.
async fn apply_mutations(
    context: &PolicyContext<'_>,
    policy: &Policy<Mutations>,
    invocation: &Invocation<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<Vec<Denial>, ApiError> {
    let metadata = &invocation.params["metadata"];
    let plugin_id =
        format!("policy/{}/{}/{}/{}", policy.name, invocation.binding.name, metadata["namespace"], metadata["name"]);
    if !reinvocation.should_run(&plugin_id) {
        return Ok(Vec::new());
    }
    let deny = |error: &str| policy.deny(Some(invocation.binding), error, Some("Invalid".into()));
    let (kind, body_kind) = (context.kind(invocation), context.review.gvk(Some(object)));
    // A subresource may use another kind, such as Scale. The resource's defaults do not apply to it.
    let is_subresource_kind = body_kind != context.review.kind.gvk;
    let Some(schema) = (if is_subresource_kind { subresource_schema(&body_kind) } else { Some(kind.managed_schema()) })
    else {
        return Ok(Vec::new());
    };
    let versioned = context.convert(invocation, Some(object)).await?;
    let inputs = context.inputs(policy, invocation, &versioned).await?;
    offload::checkpoint().await?;
    match offload::off_worker(|| policy.matches_conditions(inputs)) {
        Ok(true) => {}
        Ok(false) => return Ok(Vec::new()),
        Err(error) => return Ok(vec![deny(&error)]),
    }
    let (mut current, mut failures) = (versioned.object.clone().into_owned(), Vec::new());
    for mutation in &policy.body.mutations {
        offload::checkpoint().await?;
        match offload::off_worker(|| policy.apply(mutation, Inputs { object: &current, ..inputs }, schema)) {
            Ok(mut mutated) => {
                check_mutated_size(&current, &mutated)?;
                if !is_subresource_kind {
                    kind.try_apply_defaults(&mut mutated)?;
                }
                current = mutated;
            }
            Err(error) if failures.len() < MAX_MESSAGES => failures.push(deny(&error)),
            Err(_) => {}
        }
    }
    let changed = current != *versioned.object;
    drop(versioned);
    if changed {
        *object = context.convert_back(invocation, current).await?;
    }
    reinvocation.record_run(&plugin_id, changed, policy.body.reinvoke_if_needed);
    Ok(failures)
}

/// Looks up the schema of a built-in subresource kind.
fn subresource_schema(gvk: &GroupVersionKind) -> Option<&'static Arc<Schema>> {
    let group = gvk.group.split('.').next().filter(|group| !group.is_empty()).unwrap_or("core");
    components().get(&format!("io.k8s.api.{group}.{}.{}", gvk.version, gvk.kind))
}

/// Applies a binding's `validationActions` to the result of a policy. Returns denials and warnings.
fn apply_actions(
    policy: &Policy<Validations>,
    binding: &Binding,
    outcome: PolicyResult,
    annotations: &mut PolicyAnnotations,
) -> (Vec<Denial>, Vec<String>) {
    let (name, binding_name) = (&policy.name, &binding.name);
    let (mut denials, mut warnings) = (Vec::new(), Vec::new());
    for violation in outcome.violations.into_iter().take(MAX_MESSAGES) {
        if binding.audits {
            annotations.record_failure(name, binding, &violation);
        }
        let Violation { message, reason, .. } = violation;
        if binding.warns {
            warnings.push(format!(
                "Validation failed for ValidatingAdmissionPolicy '{name}' with binding '{binding_name}': {message}"
            ));
        }
        if binding.denies {
            denials.push(policy.deny(Some(binding), &message, reason));
        }
    }
    for (key, value) in outcome.annotations {
        annotations.record_annotation(name, &key, value);
    }
    denials.extend(outcome.errors.iter().map(|detail| policy.deny(Some(binding), detail, None)));
    (denials, warnings)
}
