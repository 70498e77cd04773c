//! Searches for requests that take more memory than their account is charged, or that stall another account.
//!
//! Each *case* grows one dimension to its limit: a list or map field of a schema, or an input of a route or a node
//! service. The cases come from the server's OpenAPI documents, the route table and the lexicons. See
//! `docs/internals/search.md`.

mod calls;
mod documents;
mod fields;
mod large_requests;
mod meter;
mod objects;
mod scene;
mod template;
mod visitors;

use anyhow::{Context, Result, ensure};
use calls::GrownCall;
use meter::Meter;
use objects::GrownField;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use scene::Scene;
use std::time::Instant;

const SAMPLE_SEED: u64 = 1;
/// The number of fields in the sample, and of calls.
const SAMPLE_SIZE: usize = 6;

enum Case {
    Field(GrownField),
    Call(GrownCall),
}

impl Case {
    fn name(&self) -> &str {
        match self {
            Self::Field(field) => field.name(),
            Self::Call(call) => &call.name,
        }
    }

    /// Returns a description of the requests, and the bounds that they have exceeded.
    fn run(&self, scene: &Scene) -> Result<(String, Vec<String>)> {
        let meter = Meter::start(scene)?;
        let outcome = match self {
            Self::Field(field) => field.run(scene, &meter),
            Self::Call(call) => call.run(scene, &meter),
        };
        let report = meter.finish();
        let mut violations = report.violations;
        let description = outcome.unwrap_or_else(|error| {
            violations.push(format!("{error:#}"));
            "failed".to_owned()
        });
        Ok((format!("{description}; {}", report.summary), violations))
    }
}

/// Runs the cases, and fails with those that exceed a bound twice, the second time on a new server.
fn search(mut scene: Scene, cases: &[Case]) -> Result<()> {
    ensure!(!cases.is_empty(), "no case is selected");
    let mut findings = Vec::new();
    for case in cases {
        for is_repeat in [false, true] {
            let started = Instant::now();
            let (description, violations) = case.run(&scene).with_context(|| case.name().to_owned())?;
            eprintln!("{}: {description}; {:.1?}", case.name(), started.elapsed());
            if !violations.is_empty() || !scene.is_reusable() {
                scene.stop()?;
                scene = Scene::start()?;
            }
            if violations.is_empty() {
                break;
            }
            let finding = format!("{}: {}", case.name(), violations.join("; "));
            eprintln!("{} {finding}", if is_repeat { "FINDING" } else { "repeating" });
            if is_repeat {
                findings.push(finding);
            }
        }
    }
    scene.stop()?;
    ensure!(findings.is_empty(), "{} of {} cases:\n{}", findings.len(), cases.len(), findings.join("\n"));
    Ok(())
}

mod extended {
    use super::*;

    /// `E2E_SEARCH` is a regular expression that selects cases by name.
    #[test]
    fn every_case_stays_within_its_charge() -> Result<()> {
        let selection = regex::Regex::new(&std::env::var("E2E_SEARCH").unwrap_or_default())?;
        let scene = Scene::start()?;
        let mut cases: Vec<Case> = calls::generate()?.into_iter().map(Case::Call).collect();
        cases.retain(|case| selection.is_match(case.name()));
        cases.extend(objects::generate(&scene, |name| selection.is_match(name))?.into_iter().map(Case::Field));
        search(scene, &cases)
    }
}

mod long {
    use super::*;

    /// The search sends these requests only after a case that has made a visit slower.
    #[test]
    fn visitors_with_large_headers_stay_within_the_allowance() -> Result<()> {
        let scene = Scene::start()?;
        let meter = Meter::start(&scene)?;
        large_requests::crowd(&scene.heavy.site)?;
        let report = meter.finish();
        eprintln!("{}", report.summary);
        ensure!(report.violations.is_empty(), "{}", report.violations.join("; "));
        scene.stop()
    }

    #[test]
    fn every_field_is_covered_and_a_sample_stays_within_its_charge() -> Result<()> {
        let scene = Scene::start()?;
        let mut fields = objects::generate(&scene, |_| true)?;
        objects::check_coverage(&fields)?;
        let mut calls = calls::generate()?;
        let mut random = rand::rngs::StdRng::seed_from_u64(SAMPLE_SEED);
        fields.shuffle(&mut random);
        calls.shuffle(&mut random);
        let fields = fields.into_iter().take(SAMPLE_SIZE).map(Case::Field);
        let calls = calls.into_iter().take(SAMPLE_SIZE).map(Case::Call);
        search(scene, &fields.chain(calls).collect::<Vec<_>>())
    }
}
