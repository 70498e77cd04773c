//! A [`Plan`] is the complete configuration of a release: the repository's build and run instructions (the recipe), and
//! the operator's settings for this host (the binding).
//!
//! Each release stores its plan, from which the daemon derives the service's executable, arguments and secrets.

#[cfg(test)]
mod tests;

use crate::config::binding::{Binding, SERVICE_KEY_ENV};
use crate::config::document::text::{AbsolutePath, EnvironmentName};
use crate::config::document::{Document, Problems};
use crate::config::recipe::{Argument, Recipe, STATE_ROOT, State};
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A recipe and a binding that match. It stores the exact text of both, so later edits to the files do not affect it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "StoredPlan", try_from = "StoredPlan")]
pub struct Plan {
    id: Digest,
    recipe: Document<Recipe>,
    binding: Document<Binding>,
}

/// The serialized form of a plan.
#[derive(Serialize, Deserialize)]
struct StoredPlan {
    recipe_name: String,
    recipe: String,
    binding_name: String,
    binding: String,
}

impl Plan {
    /// The caller must have checked that the binding grants everything that the recipe requests.
    pub(crate) fn new(recipe: Document<Recipe>, binding: Document<Binding>) -> Self {
        let mut framed = b"idunn.plan.v1\0".to_vec();
        for text in [recipe.text(), binding.text()] {
            framed.extend((text.len() as u64).to_be_bytes());
            framed.extend(text.as_bytes());
        }
        Self { id: Digest::of(framed), recipe, binding }
    }

    /// Returns the digest of both files.
    pub fn id(&self) -> Digest {
        self.id
    }

    /// Returns the name of the service or site.
    pub fn target(&self) -> &Name {
        &self.binding.target
    }

    /// Returns the recipe.
    pub fn recipe(&self) -> &Document<Recipe> {
        &self.recipe
    }

    /// Returns the binding.
    pub fn binding(&self) -> &Document<Binding> {
        &self.binding
    }

    /// Returns the file name of the service's executable, or `None` for a static release.
    pub fn executable(&self) -> Option<&str> {
        let service = self.recipe.service.as_ref()?;
        self.recipe.artifact(&service.executable_artifact).map(|artifact| artifact.destination.as_str())
    }

    /// Whether the data directory is mounted read-only until a process gets the write lease, the exclusive right to
    /// write there.
    pub fn enforces_lease(&self) -> bool {
        self.binding.enforces_lease(&self.recipe)
    }

    /// Returns the service's arguments, with placeholders replaced by their values from the binding.
    pub fn arguments(&self) -> Vec<String> {
        let arguments = self.recipe.service.iter().flat_map(|service| &service.arguments);
        let resolve_binding = |name: &Name| match name.as_str() {
            STATE_ROOT => self.binding.state_root().to_string(),
            _ => self.binding.workload.argument_bindings[name].to_string(),
        };
        let resolve = |argument: &Argument| match argument {
            Argument::Literal { value } => value.to_string(),
            Argument::Binding { name } => resolve_binding(name),
        };
        arguments.map(resolve).collect()
    }

    /// Returns the host path of each of the service's secrets, by variable name.
    pub fn secret_files(&self) -> BTreeMap<EnvironmentName, AbsolutePath> {
        let mut files = self.binding.workload.secret_files.clone();
        if self.recipe.service.is_some() {
            let name = SERVICE_KEY_ENV.parse().expect("the constant is a valid variable name");
            files.entry(name).or_insert_with(|| self.binding.service_key_file());
        }
        files
    }

    /// Returns the digest of the recipe's `[state]` table, which describes the service's data files. Releases with the
    /// same digest can use the same data.
    pub(crate) fn state_contract(&self) -> Option<Digest> {
        let state = State { migration: None, ..self.recipe.state.clone()? };
        Some(Digest::of(serde_json::to_vec(&state).expect("a state contract is JSON")))
    }
}

impl From<Plan> for StoredPlan {
    fn from(plan: Plan) -> Self {
        Self {
            recipe_name: plan.recipe.name().to_owned(),
            recipe: plan.recipe.text().to_owned(),
            binding_name: plan.binding.name().to_owned(),
            binding: plan.binding.text().to_owned(),
        }
    }
}

impl TryFrom<StoredPlan> for Plan {
    type Error = Problems;

    fn try_from(stored: StoredPlan) -> Result<Self, Problems> {
        let recipe = Document::read_frozen(&stored.recipe_name, stored.recipe.as_bytes())?;
        let binding = Document::read_frozen(&stored.binding_name, stored.binding.as_bytes())?;
        Ok(Self::new(recipe, binding))
    }
}
