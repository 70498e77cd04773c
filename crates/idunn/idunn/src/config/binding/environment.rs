//! The field of a binding's `[workload]` that names a private file of variables.

use super::Binding;
use crate::config::document::text::AbsolutePath;
use crate::config::document::{Document, Findings};

impl Binding {
    pub(super) fn check_environment_file(&self, findings: &mut Findings) {
        findings.add_if(
            self.is_site() && self.workload.environment_file.is_some(),
            &["workload", "environment_file"],
            "applies only to services: a site's build gets `runners.NAME.environment`",
        );
    }
}

impl Document<Binding> {
    /// Returns the binding with `workload.environment_file` added and all other text unchanged, if it finds a place.
    pub(crate) fn with_environment_file(&self, path: &AbsolutePath) -> Option<Self> {
        let line = format!("environment_file = \"{path}\"\n");
        let text = self.text();
        let mut candidates =
            vec![format!("{}\nworkload.{line}", text.trim_end_matches('\n')), format!("workload.{line}{text}")];
        let mut offset = 0;
        for existing in text.split_inclusive('\n') {
            offset += existing.len();
            if existing.trim_start().starts_with("[workload]") {
                candidates.push(format!("{}{line}{}", &text[..offset], &text[offset..]));
            }
        }
        let mut parsed = candidates.iter().filter_map(|text| Self::read(self.name(), text.as_bytes()).ok());
        parsed.find(|edited| edited.workload.environment_file.as_ref() == Some(path))
    }
}
