//! The fields and values of GameCult's recipes that the public types cannot represent.

use super::{Artifact, Recipe, Transport};
use crate::config::document::text::RelativePath;
use crate::config::document::{Document, Findings};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The variable with the address of upstream's second listener, `[route.member]`.
const MEMBER_ADDRESS_ENV: &str = "GAMECULT_IDUNN_MEMBER_BIND";

/// The field of `[[artifacts]]` that [`Artifact`] lacks.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ArtifactFields {
    /// The only executable files of a directory, relative to it. If omitted, each file keeps its executable bit.
    #[serde(default)]
    executable_members: BTreeSet<RelativePath>,
}

impl Document<Recipe> {
    /// Whether `service.transport` is `rudp`, which parses as [`Transport::Udp`].
    pub(crate) fn uses_rudp(&self) -> bool {
        let uses_udp = self.service.as_ref().is_some_and(|service| service.transport == Transport::Udp);
        uses_udp && self.extension::<String>(&["service", "transport"]) == "rudp"
    }

    /// Returns the `executable_members` of an artifact.
    pub(crate) fn executable_members(&self, artifact: &Artifact) -> BTreeSet<RelativePath> {
        let mut declared = self.artifacts.iter().zip(self.extension::<Vec<ArtifactFields>>(&["artifacts"]));
        let found = declared.find(|(other, _)| other.id == artifact.id);
        found.map(|(_, fields)| fields.executable_members).unwrap_or_default()
    }

    pub(super) fn check_upstream_fields(&self, findings: &mut Findings) {
        let declared = self.artifacts.iter().zip(self.extension::<Vec<ArtifactFields>>(&["artifacts"]));
        for (index, (artifact, fields)) in declared.enumerate() {
            findings.add_if(
                artifact.executable && !fields.executable_members.is_empty(),
                &["artifacts", &index.to_string(), "executable_members"],
                "is for a directory, and `executable` is for a file: remove one of them",
            );
        }
        let mut required = self.service.iter().flat_map(|service| &service.required_environment);
        findings.add_if(
            required.any(|name| name.as_str() == MEMBER_ADDRESS_ENV),
            &["service", "required_environment"],
            "upstream's member listener is not supported: serve clients on `GAMECULT_IDUNN_CANDIDATE_BIND` \
             (see docs/idunn/upstream.md)",
        );
    }
}
