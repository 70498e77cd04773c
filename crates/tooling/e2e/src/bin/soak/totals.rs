//! Counts what a run has done, and compares that with what it was asked to do.

use crate::Options;
use crate::faults::Focus;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::fmt::{self, Display};

#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) steps: u64,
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
        ensure!(self.values > 0 || options.gateway_program.is_some(), "no restored moment has had a value");
        Ok(())
    }
}

impl Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { steps, contracts, moments, values, .. } = self;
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
}
