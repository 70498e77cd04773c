//! Policies of a cluster, written in CEL: they are read and compiled together, and judge or change its writes.

mod invocation;
mod mutation;
mod notes;
mod params;
mod policy;
mod refusal;
#[cfg(test)]
mod tests;
mod types;
mod validation;

pub(crate) use types::note_types;

use super::configuration::{
    Configuration, MUTATING_BINDINGS, MUTATING_POLICIES, VALIDATING_BINDINGS, VALIDATING_POLICIES,
};
use super::{Reinvocation, Review};
use crate::expressions::Inputs;
use crate::registry::Registry;
use apimachinery::builtin::components;
use apimachinery::definition::GroupVersionKind;
use apimachinery::schema::Schema;
use apimachinery::status::ApiError;
use invocation::{Invocation, Subject};
use mutation::Mutations;
use notes::Noted;
use policy::{Binding, Body, Policy, binds};
use refusal::Refusal;
use serde_json::Value;
use std::sync::Arc;
use validation::{Validations, Verdict, Violation};

/// The policies of a cluster that something binds, by name.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    validating: Vec<Policy<Validations>>,
    mutating: Vec<Policy<Mutations>>,
}

impl Policies {
    /// Compiles those of a cluster; kept until its configuration changes.
    pub(crate) fn compile(configuration: &Configuration) -> Self {
        Self {
            validating: bound(configuration.of(VALIDATING_POLICIES), configuration.of(VALIDATING_BINDINGS)),
            mutating: bound(configuration.of(MUTATING_POLICIES), configuration.of(MUTATING_BINDINGS)),
        }
    }

    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.validating.is_empty() && self.mutating.is_empty()
    }

    /// Changes an object as the policies say; null where a request has none. Returns what to warn of.
    ///
    /// # Errors
    /// When one fails that must not.
    pub(crate) async fn mutate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: &mut Value,
        again: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        if self.mutating.is_empty() || object.is_null() {
            return Ok(Vec::new());
        }
        let subject = Subject::new(registry, review);
        // Whose turn it is depends on the object as it came.
        let mut turns = Vec::new();
        for policy in &self.mutating {
            let of_policy = subject.invocations(policy, Some(object)).await?;
            turns.extend(of_policy.into_iter().map(|turn| (policy, turn)));
        }
        let mut refusals = Vec::new();
        for (policy, turn) in turns {
            let failures = match turn {
                Ok(turn) => change(&subject, policy, &turn, object, again).await?,
                Err(wrong) => vec![wrong],
            };
            refusals.extend(failures.into_iter().filter(|_| policy.strict));
        }
        refusal::of_mutations(review, object, &refusals)?;
        Ok(Vec::new())
    }

    /// Judges what is about to be done. Returns what to warn of.
    ///
    /// # Errors
    /// When one denies it, or fails and must not.
    pub(crate) async fn validate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        if self.validating.is_empty() {
            return Ok(Vec::new());
        }
        let subject = Subject::new(registry, review);
        let (mut refusals, mut warnings, mut noted) = (Vec::new(), Vec::new(), Noted::default());
        for policy in &self.validating {
            for turn in subject.invocations(policy, object).await? {
                match turn {
                    Ok(turn) => {
                        let shown = subject.show(&turn, object).await?;
                        let verdict = policy.judge(subject.inputs(policy, &turn, &shown).await?);
                        let (denied, warned) = act(policy, turn.binding, verdict, &mut noted);
                        refusals.extend(denied);
                        warnings.extend(warned);
                    }
                    Err(wrong) => refusals.extend(Some(wrong).filter(|_| policy.strict)),
                }
            }
        }
        noted.add_to(review.notes);
        refusal::of_validations(review, object, &refusals)?;
        Ok(warnings)
    }
}

/// Compiles the policies of a kind that are bound.
fn bound<T: Body>(policies: &[Value], bindings: &[Value]) -> Vec<Policy<T>> {
    let is_bound = |policy: &&Value| bindings.iter().any(|binding| binds(binding, policy));
    policies.iter().filter(is_bound).map(|policy| Policy::read(policy, bindings)).collect()
}

/// Has a policy change an object; returns what went wrong.
async fn change(
    subject: &Subject<'_>,
    policy: &Policy<Mutations>,
    turn: &Invocation<'_>,
    object: &mut Value,
    again: &mut Reinvocation,
) -> Result<Vec<Refusal>, ApiError> {
    let metadata = &turn.params["metadata"];
    let who = format!("policy/{}/{}/{}/{}", policy.name, turn.binding.name, metadata["namespace"], metadata["name"]);
    if !again.asks(&who) {
        return Ok(Vec::new());
    }
    let refuse = |why: &str| policy.refuse(Some(turn.binding), why, Some("Invalid".into()));
    let (kind, written) = (subject.kind(turn), subject.review.gvk(Some(object)));
    // Such as a Scale, which completes itself no further.
    let other = written != subject.review.kind.gvk;
    let Some(schema) = (if other { component(&written) } else { Some(kind.managed_schema()) }) else {
        return Ok(Vec::new());
    };
    let shown = subject.show(turn, Some(object)).await?;
    let inputs = subject.inputs(policy, turn, &shown).await?;
    match policy.concerns(inputs) {
        Ok(true) => {}
        Ok(false) => return Ok(Vec::new()),
        Err(why) => return Ok(vec![refuse(&why)]),
    }
    let (mut current, mut failures) = (shown.object.clone().into_owned(), Vec::new());
    for step in &policy.body.steps {
        match policy.take(step, Inputs { object: &current, ..inputs }, schema) {
            Ok(mut changed) => {
                if !other {
                    kind.complete(&mut changed);
                }
                current = changed;
            }
            Err(why) => failures.push(refuse(&why)),
        }
    }
    let changed = current != *shown.object;
    drop(shown);
    if changed {
        *object = subject.take_back(turn, current).await?;
    }
    again.asked(&who, changed, policy.body.again);
    Ok(failures)
}

/// The schema of a built-in kind that subresources take.
fn component(gvk: &GroupVersionKind) -> Option<&'static Arc<Schema>> {
    let group = gvk.group.split('.').next().filter(|group| !group.is_empty()).unwrap_or("core");
    components().get(&format!("io.k8s.api.{group}.{}.{}", gvk.version, gvk.kind))
}

/// Does with a verdict what a binding says: returns refusals and warnings.
fn act(
    policy: &Policy<Validations>,
    binding: &Binding,
    verdict: Verdict,
    noted: &mut Noted,
) -> (Vec<Refusal>, Vec<String>) {
    let (name, bound) = (&policy.name, &binding.name);
    let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
    for violation in verdict.violations {
        if binding.audits {
            noted.failure(name, binding, &violation);
        }
        let Violation { message, reason, .. } = violation;
        if binding.warns {
            warnings.push(format!(
                "Validation failed for ValidatingAdmissionPolicy '{name}' with binding '{bound}': {message}"
            ));
        }
        if binding.denies {
            refusals.push(policy.refuse(Some(binding), &message, reason));
        }
    }
    for (key, value) in verdict.annotations {
        noted.annotation(name, &key, value);
    }
    refusals.extend(verdict.errors.iter().map(|why| policy.refuse(Some(binding), why, None)));
    (refusals, warnings)
}
