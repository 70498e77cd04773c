//! Collects the medians of one build, and compares two builds with the targets.

use super::{busy_node, first_start};
use anyhow::Result;

pub(super) const RATE: &str = "MiB/s";
pub(super) const CPU_PER_MIB: &str = "CPU ms/MiB";
pub(super) const CPU_PER_MIB_OUTSIDE_VMS: &str = "CPU ms/MiB outside VMs";
pub(super) const REQUEST_RATE: &str = "requests/s";
pub(super) const ROUND_TRIPS: &str = "round trips";

pub(super) struct Results {
    runs: u32,
    rows: Vec<Row>,
}

struct Row {
    case: String,
    unit: &'static str,
    value: f64,
}

impl Results {
    pub(super) fn new(runs: u32) -> Self {
        Self { runs, rows: Vec::new() }
    }

    /// Runs the rounds of a case, each of which returns one value per unit. Stores and returns the medians.
    pub(super) fn measure<const UNITS: usize>(
        &mut self,
        case: &str,
        units: [&'static str; UNITS],
        round: impl Fn() -> Result<[f64; UNITS]>,
    ) -> Result<[f64; UNITS]> {
        println!("{case}");
        let medians = crate::ingress::measure_medians(self.runs, "", units, round)?;
        units.into_iter().zip(medians).for_each(|(unit, value)| self.insert(case, unit, value));
        Ok(medians)
    }

    pub(super) fn insert(&mut self, case: &str, unit: &'static str, value: f64) {
        self.rows.push(Row { case: case.to_owned(), unit, value });
    }

    fn get(&self, case: &str, unit: &str) -> Option<f64> {
        self.rows.iter().find(|row| row.case == case && row.unit == unit).map(|row| row.value)
    }
}

pub(super) struct Report {
    pub current: Results,
    pub baseline: Option<Results>,
}

impl Report {
    /// Prints all medians, and those targets that have been measured. `nodes` is the size of the larger cluster.
    pub(super) fn print(&self, nodes: u32) {
        let cell = |value: Option<f64>| value.map(|value| format!("{value:.2}")).unwrap_or_default();
        println!("\n{:<46} {:<23} {:>9} {:>9} {:>6}", "median", "", "current", "baseline", "ratio");
        for Row { case, unit, value } in &self.current.rows {
            let (baseline, ratio) = (cell(self.baseline_value(case, unit)), cell(self.ratio_to_baseline(case, unit)));
            println!("{case:<46} {unit:<23} {value:>9.2} {baseline:>9} {ratio:>6}");
        }
        println!();
        let print_target = |name: &str, value: Option<f64>, target: &str| {
            if let Some(value) = value {
                println!("{name}: {value:.2} (target: {target})");
            }
        };
        let ratio = |first, second, unit| Some(self.current.get(first, unit)? / self.current.get(second, unit)?);
        let [small, large] = [2, nodes].map(|count| format!("local, Pod to Pod, {count} nodes"));
        for unit in [CPU_PER_MIB, CPU_PER_MIB_OUTSIDE_VMS] {
            print_target(&format!("{small}, {unit} / baseline"), self.ratio_to_baseline(&small, unit), "at most 0.33");
            print_target(&format!("{large} / 2 nodes, {unit}"), ratio(&large, &small, unit), "1");
        }
        for (name, _) in super::workload::SEQUENTIAL_WRITES {
            let case = format!("rented, {} ms, {name}", super::LINK_DELAY.as_millis());
            print_target(&format!("{case} / baseline"), self.ratio_to_baseline(&case, RATE), "at least 5");
        }
        let (buffered_writes, _) = super::workload::SEQUENTIAL_WRITES[0];
        let delayed = format!("rented, {} ms, {buffered_writes}", super::LINK_DELAY.as_millis());
        let undelayed = format!("rented, 0 ms, {buffered_writes}");
        print_target(&format!("{delayed} / 0 ms"), ratio(&delayed, &undelayed, RATE), "at least 0.8");
        for row in self.current.rows.iter().filter(|row| row.unit == ROUND_TRIPS) {
            print_target(&format!("{}, round trips", row.case), Some(row.value), "at most 2");
        }
        let ingress_ratio = ratio("local, Ingress", "local, nginx", REQUEST_RATE);
        print_target("Ingress / nginx", ingress_ratio, "at least 1, with --release");
        let start_time = |unit| self.current.get(first_start::CASE, unit);
        let start_times = start_time(first_start::FIRST_START).zip(start_time(first_start::PULL_AND_START));
        let start_ratio = start_times.map(|(on_demand, pulled)| on_demand / pulled);
        print_target("rented, first start / pull and start", start_ratio, "at most 1.3");
        for unit in busy_node::INTERRUPTIONS {
            print_target(&format!("{}, {unit}", busy_node::CASE), self.current.get(busy_node::CASE, unit), "0");
        }
    }

    fn baseline_value(&self, case: &str, unit: &str) -> Option<f64> {
        self.baseline.as_ref()?.get(case, unit)
    }

    fn ratio_to_baseline(&self, case: &str, unit: &str) -> Option<f64> {
        Some(self.current.get(case, unit)? / self.baseline_value(case, unit)?)
    }
}
