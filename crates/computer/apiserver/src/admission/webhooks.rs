//! Webhooks of a cluster: those that change objects one after the other, and those that judge them at once.

mod configuration;
mod exchange;
mod notes;
#[cfg(test)]
mod tests;

use super::{Configuration, Permissions, Reinvocation, Review};
use crate::expressions::{Composed, Expression, Inputs, Scene};
use crate::registry::{Kind, Registry};
use apimachinery::definition::GroupResource;
use apimachinery::patch::json_patch;
use apimachinery::status::ApiError;
use configuration::{Role, Webhook};
use exchange::Verdict;
use futures_util::{StreamExt as _, stream};
use notes::Turn;
use serde_json::Value;

/// The webhooks of a cluster, in the order of their configurations' names.
#[derive(Debug, Default)]
pub(crate) struct Webhooks {
    mutating: Vec<Webhook>,
    validating: Vec<Webhook>,
}

impl Webhooks {
    /// Compiles those of a cluster; kept until its configuration changes.
    ///
    /// # Errors
    /// When a selector is none, which was refused when it came.
    pub(crate) fn compile(configuration: &Configuration) -> Result<Self, ApiError> {
        let all = |role: Role| -> Result<Vec<Webhook>, ApiError> {
            let each = configuration.of(role.resource()).iter().map(|configuration| Webhook::all(role, configuration));
            Ok(each.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
        };
        Ok(Self { mutating: all(Role::Mutating)?, validating: all(Role::Validating)? })
    }

    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.mutating.is_empty() && self.validating.is_empty()
    }

    /// Has webhooks change an object, each what the one before has made of it; null where a request has none.
    /// Returns what to warn of.
    ///
    /// # Errors
    /// When one refuses it, or fails and must not.
    pub(crate) async fn mutate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: &mut Value,
        again: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = Vec::new();
        for (index, webhook) in self.mutating.iter().enumerate() {
            if !again.asks(&webhook.id) {
                continue;
            }
            let given = Some(&*object).filter(|object| !object.is_null());
            let Some(shown) = webhook.wants(review, given) else { continue };
            let turn = Turn { notes: review.notes, webhook, round: again.round(), index };
            let question = Question { registry, review, webhook, shown, turn };
            let Some(verdict) = question.ask(given).await? else { continue };
            warnings.extend(verdict.warnings);
            let (mut changed, patch) = (false, Some(&*verdict.patch).filter(|patch| !is_nothing(patch)));
            if let Some(patch) = patch {
                let patched = question.patch(given, patch).await?;
                changed = patched != *object;
                *object = patched;
            }
            turn.change(changed, patch);
            again.asked(&webhook.id, changed, webhook.again_if_needed);
        }
        Ok(warnings)
    }

    /// Has webhooks judge what is about to be done. Returns what to warn of.
    ///
    /// # Errors
    /// When one refuses it, or fails and must not.
    pub(crate) async fn validate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        let mut questions = Vec::new();
        for (index, webhook) in self.validating.iter().enumerate() {
            if let Some(shown) = webhook.wants(review, object) {
                let turn = Turn { notes: review.notes, webhook, round: 0, index };
                questions.push(Question { registry, review, webhook, shown, turn });
            }
        }
        let answers: Vec<_> = questions.iter().map(|question| question.ask(object)).collect();
        let verdicts: Vec<_> =
            stream::iter(answers).buffered(registry.options().parallel_webhooks.max(1)).collect().await;
        let mut warnings = Vec::new();
        for verdict in verdicts {
            warnings.extend(verdict?.into_iter().flat_map(|verdict| verdict.warnings));
        }
        Ok(warnings)
    }
}

/// What one webhook is asked about one write.
struct Question<'a> {
    registry: &'a Registry,
    review: &'a Review<'a>,
    webhook: &'a Webhook,
    /// The version of the kind that the webhook wants to see.
    shown: &'a Kind,
    turn: Turn<'a>,
}

impl Question<'_> {
    /// Asks; `None` when the webhook's conditions do not hold, or there is no answer and that does not matter.
    async fn ask(&self, object: Option<&Value>) -> Result<Option<Verdict>, ApiError> {
        let Self { webhook, review, .. } = *self;
        let name = &webhook.name;
        let request = review.request(object, self.shown);
        let (object, old) = (self.show(object).await?, self.show(review.old).await?);
        if !self.conditions_hold(&request, object.as_ref(), old.as_ref()).await? {
            return Ok(None);
        }
        if review.dry_run && !webhook.knows_dry_run {
            return Err(ApiError::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        match self.exchange(request, object, old).await {
            Ok(verdict) => {
                self.turn.annotations(&verdict.annotations);
                verdict.refusal.map_or(Ok(()), Err)?;
                Ok(Some(Verdict { refusal: None, ..verdict }))
            }
            Err(why) if webhook.ignores_failures => {
                tracing::warn!(
                    cluster = review.record.name,
                    webhook = name,
                    why,
                    "an admission webhook failed, which its policy ignores"
                );
                self.turn.failed_open();
                Ok(None)
            }
            Err(why) => Err(ApiError::internal(format!("failed calling webhook {name:?}: {why}"))),
        }
    }

    async fn conditions_hold(
        &self,
        request: &Value,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<bool, ApiError> {
        let Self { registry, review, webhook, .. } = *self;
        if webhook.conditions.expressions().next().is_none() {
            return Ok(true);
        }
        let asks = webhook.conditions.expressions().any(Expression::asks_for_permissions);
        let permissions = if asks { Permissions::read(registry, review).await? } else { Permissions::none(review) };
        let inputs = Inputs {
            object: object.unwrap_or(&Value::Null),
            old: old.unwrap_or(&Value::Null),
            request,
            namespace: review.namespace.unwrap_or(&Value::Null),
            params: &Value::Null,
            authorizer: &permissions,
        };
        match webhook.conditions.hold(&mut Scene::new(inputs, &Composed::default())) {
            Err(_) if webhook.ignores_failures => Ok(false),
            Err(why) => {
                let GroupResource { group, resource } = review.kind.resource();
                Err(ApiError::forbidden(group, resource, review.name, &why))
            }
            Ok(hold) => Ok(hold),
        }
    }

    async fn exchange(&self, request: Value, object: Option<Value>, old: Option<Value>) -> Result<Verdict, String> {
        let Self { registry, review, webhook, .. } = *self;
        let version = webhook.version.ok_or("webhook does not accept known AdmissionReview versions (v1, v1beta1)")?;
        let uid = uuid::Uuid::new_v4().to_string();
        let question = exchange::question(version, &uid, request, object, old);
        let answer = webhook.client.call(registry, review.record, question, webhook.timeout).await;
        let answer = answer.map_err(|why| format!("failed to call webhook: {why}"))?;
        let verdict = exchange::verdict(&webhook.name, version, &uid, webhook.role == Role::Mutating, &answer);
        verdict.map_err(|why| format!("received invalid webhook response: {why}"))
    }

    /// Whether what is written is an object of the kind, and not something else that its path takes.
    fn is_of_kind(&self, object: &Value) -> bool {
        self.review.gvk(Some(object)) == self.review.kind.gvk
    }

    /// An object as the webhook wants to see it.
    async fn show(&self, object: Option<&Value>) -> Result<Option<Value>, ApiError> {
        let Self { registry, review, shown, .. } = *self;
        match object {
            Some(object) if shown.gvk != review.kind.gvk && self.is_of_kind(object) => {
                registry.in_version(review.record, review.kind, shown, object).await.map(Some)
            }
            object => Ok(object.cloned()),
        }
    }

    /// An object with the webhook's patch.
    async fn patch(&self, object: Option<&Value>, patch: &[u8]) -> Result<Value, ApiError> {
        let Self { registry, review, webhook, shown, .. } = *self;
        let Some(before) = object.filter(|_| review.operation != super::Operation::Connect) else {
            return Err(ApiError::internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                webhook.name
            )));
        };
        let shown_before = self.show(object).await?.unwrap_or_default();
        let patched = json_patch(&shown_before, patch).map_err(|error| ApiError::internal(error.message))?;
        if !self.is_of_kind(before) {
            return Ok(patched);
        }
        let patched = shown.readmit(patched).map_err(ApiError::internal)?;
        if shown.gvk == review.kind.gvk {
            return Ok(patched);
        }
        registry.in_version(review.record, shown, review.kind, &patched).await
    }
}

/// Whether a patch has no operations.
fn is_nothing(patch: &[u8]) -> bool {
    matches!(patch.trim_ascii(), b"" | b"[]" | b"null")
}
