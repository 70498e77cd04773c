//! The rules for the fields and values of GameCult's recipes.

use super::Recipe;
use crate::config::document::Findings;

/// The variable with the address of upstream's second listener, `[route.member]`.
const MEMBER_ADDRESS_ENV: &str = "GAMECULT_IDUNN_MEMBER_BIND";

impl Recipe {
    pub(super) fn check_upstream_fields(&self, findings: &mut Findings) {
        for (index, artifact) in self.artifacts.iter().enumerate() {
            findings.add_if(
                artifact.executable && !artifact.executable_members.is_empty(),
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
