//! Collects the signed reports on which a deployment's next step depends, and stores them before that step.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::fleet::hosts::Host;
use crate::provision::read_trust_anchor;
use crate::store::reports::{ReportStore, SignedReport, StepReports};
use base64::prelude::{BASE64_STANDARD, Engine};
use idunn_promotion::{Outcome, Phase, TargetState};
use idunn_runtime::{HealthReport, IdentityBundle, Name, unix_millis};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The latest reports for each target.
#[derive(Default)]
pub(super) struct PendingReports(Mutex<BTreeMap<Name, RevisionReports>>);

/// The state machine uses only observations of the current revision.
#[derive(Default)]
struct RevisionReports {
    revision: u64,
    by_signer: BTreeMap<String, SignedReport>,
}

impl PendingReports {
    pub(super) fn add(&self, state: &TargetState, signer: &str, summary: String, documents: &[(&str, Vec<u8>)]) {
        let documents = documents.iter().map(|(name, bytes)| ((*name).to_owned(), BASE64_STANDARD.encode(bytes)));
        let report = SignedReport { summary, documents: documents.collect() };
        let mut targets = self.0.lock();
        let pending = targets.entry(state.target.clone()).or_default();
        if pending.revision != state.revision {
            pending.revision = state.revision;
            pending.by_signer.clear();
        }
        pending.by_signer.insert(signer.to_owned(), report);
    }

    pub(super) fn add_host(&self, state: &TargetState, name: &Name, host: &Host) {
        let Some(response) = &host.response else { return };
        let summary = format!("sealed by {}", host.peer.identity);
        self.add(state, &format!("host {name}"), summary, &[("snapshot", response.sealed.to_vec())]);
    }

    /// Adds a verified health report, if it is from the process that is being deployed.
    pub(super) fn add_health(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        bundle: &IdentityBundle,
        report: &HealthReport,
    ) -> Result<(), BoxError> {
        if state.deployment.as_ref().is_none_or(|deployment| deployment.instance != report.instance) {
            return Ok(());
        }
        let documents = [
            ("presence", report.bytes()),
            ("expected", bundle.spec.bytes()),
            ("activation", bundle.certificate.bytes()),
            ("anchor", read_trust_anchor(built.plan.binding())?.bytes()),
        ];
        self.add(state, "service", format!("{:?}", report.state).to_lowercase(), &documents);
        Ok(())
    }

    fn get(&self, state: &TargetState) -> Option<BTreeMap<String, SignedReport>> {
        let targets = self.0.lock();
        let pending = targets.get(&state.target).filter(|pending| pending.revision == state.revision)?;
        Some(pending.by_signer.clone())
    }
}

impl Daemon {
    /// Stores the pending reports if `new_state` advances a deployment.
    pub(super) fn store_reports(&self, old_state: &TargetState, new_state: &TargetState) -> Result<(), BoxError> {
        let Some((old, new)) = old_state.deployment.as_ref().zip(new_state.deployment.as_ref()) else { return Ok(()) };
        let needs_reports = match new.phase {
            Phase::Starting | Phase::Fencing | Phase::Leasing | Phase::Routing => true,
            Phase::Complete => old.phase == Phase::Committing && new.outcome == Some(Outcome::Succeeded),
            _ => false,
        };
        // Restarts and scheduled backups must not displace the reports that admitted the release.
        let is_restart = old_state.serving().map(|current| current.release.id) == new.release.map(|release| release.id);
        if !needs_reports || new.phase <= old.phase || is_restart {
            return Ok(());
        }
        let Some(reports) = self.pending_reports.get(old_state) else { return Ok(()) };
        let step = StepReports {
            deployment: new.id.clone(),
            instance: new.instance,
            phase: new.phase,
            unix_millis: unix_millis(),
            reports,
        };
        let store = ReportStore::new(&self.options.paths.state, &old_state.target);
        store.add(old_state.revision, &step).map_err(|error| format!("cannot store the signed reports: {error}").into())
    }
}
