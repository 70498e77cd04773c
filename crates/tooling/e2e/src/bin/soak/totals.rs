//! Counts what a run has done, and compares that with what it was asked to do.

use crate::Options;
use crate::faults::Focus;
use crate::steps::{STEP_WEIGHTS, Step};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::fmt::{self, Display};

#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) steps_by_kind: BTreeMap<Step, u64>,
    pub(crate) contracts: u64,
    pub(crate) faults_by_kind: BTreeMap<&'static str, u64>,
    pub(crate) moments: usize,
    /// The number of values on the volumes of the restored moments.
    pub(crate) values: u64,
}

impl Totals {
    fn faults(&self) -> u64 {
        self.faults_by_kind.values().sum()
    }

    /// Also lists the kinds that have never run.
    pub(crate) fn describe_steps(&self) -> String {
        let count_of = |step: Step| self.steps_by_kind.get(&step).copied().unwrap_or(0);
        STEP_WEIGHTS.map(|(step, _)| format!("{step:?}: {}", count_of(step))).join(", ")
    }

    pub(crate) fn describe_faults(&self) -> String {
        let counts = Vec::from_iter(self.faults_by_kind.iter().map(|(kind, count)| format!("{kind}: {count}")));
        if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
    }

    pub(crate) fn check(&self, options: &Options) -> Result<()> {
        const FIX: &str = "use a release build or more minutes";
        let minutes = u64::from(options.minutes);
        let default_faults = if options.faults == Some(Focus::None) { 0 } else { minutes.div_ceil(3) };
        let min_faults = options.min_faults.unwrap_or(default_faults);
        ensure!(
            self.faults() >= min_faults,
            "{} faults are fewer than --min-faults {min_faults}; {FIX}",
            self.faults()
        );
        let min_contracts = options.min_contracts.unwrap_or(minutes);
        ensure!(
            self.contracts >= min_contracts,
            "{} contracts are fewer than --min-contracts {min_contracts}; {FIX}",
            self.contracts
        );
        if options.takes_each_step() && options.gateway_program.is_none() {
            let mut missing = Vec::from(STEP_WEIGHTS.map(|(step, _)| step));
            missing.retain(|step| !self.steps_by_kind.contains_key(step));
            ensure!(missing.is_empty(), "these steps have never run: {missing:?}");
        }
        ensure!(self.values > 0 || options.gateway_program.is_some(), "no restored moment has had a value");
        Ok(())
    }
}

impl Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { contracts, moments, values, .. } = self;
        let steps: u64 = self.steps_by_kind.values().sum();
        let faults = self.faults();
        write!(
            f,
            "{steps} steps, {contracts} contracts, {faults} faults and {moments} restored moments with {values} values"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[test]
    fn a_run_fails_if_it_has_done_less_than_it_was_asked_to() {
        let totals = Totals { contracts: 5, values: 1, ..Totals::default() };
        let check = |line: &str| totals.check(&crate::Arguments::parse_from(line.split(' ')).options);
        check("soak --faults=none").unwrap();
        assert!(check("soak").unwrap_err().to_string().starts_with("0 faults are fewer than --min-faults 1"));
        let error = check("soak --faults=none --min-contracts=6").unwrap_err();
        assert!(error.to_string().starts_with("5 contracts are fewer than --min-contracts 6"));
    }

    #[test]
    fn a_long_run_fails_if_a_kind_of_step_has_never_run() {
        let steps_by_kind = BTreeMap::from(STEP_WEIGHTS.map(|(step, _)| (step, 1)));
        let mut totals = Totals { steps_by_kind, contracts: 90, values: 1, ..Totals::default() };
        let options = |minutes: &str| crate::Arguments::parse_from(["soak", "--faults=none", minutes]).options;
        totals.check(&options("--minutes=90")).unwrap();
        totals.steps_by_kind.remove(&Step::NoisyPod);
        assert!(totals.describe_steps().contains("CutDownload: 1, NoisyPod: 0"));
        totals.check(&options("--minutes=1")).unwrap();
        let error = totals.check(&options("--minutes=90")).unwrap_err();
        assert_eq!(error.to_string(), "these steps have never run: [NoisyPod]");
    }
}
