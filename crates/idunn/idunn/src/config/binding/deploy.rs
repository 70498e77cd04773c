//! The `[deploy]` table of a binding: who may deploy the target without being the daemon's user.

use super::Binding;
use crate::config::document::Document;
use crate::config::document::text::{AbsolutePath, Login};
use schemars::JsonSchema;
use serde::Deserialize;

/// The top-level field that holds the table.
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct DeployField {
    /// The users and the forge that may deploy the target.
    deploy: Option<Deploy>,
}

/// The users and the forge that may deploy a target. None of them can change its binding.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Deploy {
    /// The users who may run `idunn up`, `restart`, `status` and `logs` for the target.
    #[serde(default)]
    pub(crate) users: Vec<Login>,
    /// A file with the secret with which a forge signs its requests to `/hooks/<target>`.
    pub(crate) webhook_secret_file: Option<AbsolutePath>,
}

impl Document<Binding> {
    /// Returns the `[deploy]` table, or its defaults.
    pub(crate) fn deploy(&self) -> Deploy {
        self.extension::<DeployField>(&[]).deploy.unwrap_or_default()
    }
}
