//! What is written down of a request about the webhooks that were asked, under the keys that a Kubernetes API server
//! uses.

use super::configuration::{Role, Webhook};
use crate::audit::Notes;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// One turn of a webhook.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn<'a> {
    pub(super) notes: &'a Notes,
    pub(super) webhook: &'a Webhook,
    /// 0, or 1 for a webhook that is asked again.
    pub(super) round: usize,
    /// Its place among all webhooks of its role.
    pub(super) index: usize,
}

/// What a webhook did to an object, in the order of fields that is usual.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Change<'a> {
    configuration: &'a str,
    webhook: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    mutated: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_type: Option<&'static str>,
}

impl Turn<'_> {
    /// What the webhook itself wants to have written down.
    pub(super) fn annotations(&self, annotations: &Map<String, Value>) {
        for (key, value) in annotations {
            let text = value.as_str().unwrap_or_default();
            self.notes.add(&format!("{}/{key}", self.webhook.name), || text.to_owned());
        }
    }

    /// That the request goes on although the webhook could not be asked.
    pub(super) fn failed_open(&self) {
        let role = match self.webhook.role {
            Role::Mutating => "mutating",
            Role::Validating => "validating",
        };
        self.notes.add(&self.key(&format!("failed-open.{role}")), || self.webhook.name.clone());
    }

    /// Whether the webhook has changed the object, and by which patch, if it sent one.
    pub(super) fn change(&self, mutated: bool, patch: Option<&[u8]>) {
        let change = Change {
            configuration: &self.webhook.configuration,
            webhook: &self.webhook.name,
            mutated: None,
            patch: None,
            patch_type: None,
        };
        // Texts always have a JSON form.
        let json = |change: Change<'_>| serde_json::to_string(&change).unwrap_or_default();
        if let Some(patch) = patch.and_then(|patch| serde_json::from_slice::<&RawValue>(patch).ok()) {
            let patch_type = Some("JSONPatch");
            let with_patch = Change { patch: Some(patch), patch_type, ..change };
            self.notes.add_of_objects(&self.key("patch"), || json(with_patch));
        }
        self.notes.add(&self.key("mutation"), || json(Change { mutated: Some(mutated), ..change }));
    }

    fn key(&self, what: &str) -> String {
        format!("{what}.webhook.admission.k8s.io/round_{}_index_{}", self.round, self.index)
    }
}
