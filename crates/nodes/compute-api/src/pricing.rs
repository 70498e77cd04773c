//! The machine types of a cloud, and what a VM costs. Times are Unix times in seconds.

use crate::Architecture;
use node_api::size::NodeSize;
use serde::{Deserialize, Serialize};

const SECONDS_PER_HOUR: u128 = 3600;
const MICROS_PER_UNIT: u64 = 1_000_000;
/// An idle VM is released this long before its paid time ends, which leaves time to stop its Pods and to delete it.
const RELEASE_MARGIN_SECONDS: i64 = 180;
/// The memory of a distribution's services, besides the reserve of [`NodeSize::allocatable`].
const DISTRIBUTION_MEMORY_MIB: u32 = 128;
/// The firmware and the hypervisor keep this fraction of the nominal memory.
const HIDDEN_MEMORY_DIVISOR: u32 = 25;
const DISTRIBUTION_DISK_MIB: u32 = 3 << 10;

/// The price of a machine type, and the units in which its time is billed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Price {
    /// Millionths of the currency's unit.
    pub micros_per_hour: u64,
    /// An ISO 4217 code.
    pub currency: String,
    /// The time that is billed even for a VM that is deleted at once.
    pub minimum_seconds: u32,
    /// Each started period of this length is billed.
    pub increment_seconds: u32,
}

impl Price {
    /// Describes a price.
    pub fn new(micros_per_hour: u64, currency: &str, minimum_seconds: u32, increment_seconds: u32) -> Self {
        Self { micros_per_hour, currency: currency.to_owned(), minimum_seconds, increment_seconds }
    }
}

/// Formats an amount in millionths without trailing zeros, as in `0.0056`.
pub fn format_micros(micros: u64) -> String {
    let text = format!("{}.{:06}", micros / MICROS_PER_UNIT, micros % MICROS_PER_UNIT);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Converts an amount to millionths. Returns `None` unless it is from zero to a million.
pub fn to_micros(amount: f64) -> Option<u64> {
    let unit = MICROS_PER_UNIT as f64;
    (0.0..=unit).contains(&amount).then(|| (amount * unit).round() as u64)
}

/// A machine type that a cloud sells in one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offering {
    /// The cloud's name for the type.
    pub name: String,
    /// The architecture.
    pub architecture: Architecture,
    /// The size that the cloud advertises.
    pub size: NodeSize,
    /// The price of one VM with its public address.
    pub price: Price,
    /// False if the cloud reports the type as sold out.
    pub is_available: bool,
}

impl Offering {
    /// Describes an available type.
    pub fn new(name: &str, architecture: Architecture, size: NodeSize, price: Price) -> Self {
        Self { name: name.to_owned(), architecture, size, price, is_available: true }
    }

    /// The size of a node on this type, which excludes what the hypervisor and the distribution use.
    pub fn node_size(&self) -> NodeSize {
        let NodeSize { cpus, memory_mib, disk_mib } = self.size;
        let reserved_mib = DISTRIBUTION_MEMORY_MIB + memory_mib / HIDDEN_MEMORY_DIVISOR;
        NodeSize {
            cpus,
            memory_mib: memory_mib.saturating_sub(reserved_mib),
            disk_mib: disk_mib.saturating_sub(DISTRIBUTION_DISK_MIB),
        }
    }
}

/// The type, the price and the start time from which the cloud computes the cost of one VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bill {
    /// The name of its [`Offering`].
    pub machine_type: String,
    /// The price at its creation.
    pub price: Price,
    /// The time of the request. The cloud starts to bill a moment later.
    pub since: i64,
}

impl Bill {
    /// Starts the bill of a VM that is requested at `since`.
    pub fn new(offering: &Offering, since: i64) -> Self {
        Self { machine_type: offering.name.clone(), price: offering.price.clone(), since }
    }

    /// The end of the time that is billed for a VM that is deleted at `time`.
    pub fn paid_until(&self, time: i64) -> i64 {
        let increment = i64::from(self.price.increment_seconds.max(1));
        let started_periods = time.saturating_sub(self.since).max(0) / increment + 1;
        let billed_seconds = started_periods.saturating_mul(increment).max(self.price.minimum_seconds.into());
        self.since.saturating_add(billed_seconds)
    }

    /// The cost of a VM that is deleted at `time`, in millionths. It is zero if `time` precedes the request.
    pub fn cost_micros(&self, time: i64) -> u64 {
        if time < self.since {
            return 0;
        }
        let billed_seconds = u128::from(self.paid_until(time).abs_diff(self.since));
        let micros = (billed_seconds * u128::from(self.price.micros_per_hour)).div_ceil(SECONDS_PER_HOUR);
        u64::try_from(micros).unwrap_or(u64::MAX)
    }

    /// The time from which a VM that is idle at `time` should be released. It can precede `time`.
    pub fn release_time(&self, time: i64) -> i64 {
        self.paid_until(time).saturating_sub(RELEASE_MARGIN_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bill(minimum_seconds: u32, increment_seconds: u32) -> Bill {
        let price = Price::new(7200, "EUR", minimum_seconds, increment_seconds);
        Bill { machine_type: "small".to_owned(), price, since: 1000 }
    }

    #[test]
    fn each_started_hour_is_billed_and_used() {
        let hourly = bill(3600, 3600);
        assert_eq!([999, 1000, 4599, 4600].map(|time| hourly.cost_micros(time)), [0, 7200, 7200, 14_400]);
        assert_eq!([1000, 4599, 4600].map(|time| hourly.release_time(time)), [4420, 4420, 8020]);
    }

    #[test]
    fn after_its_minimum_a_vm_that_is_billed_by_the_second_is_released_at_once() {
        let by_second = bill(600, 1);
        assert_eq!([1001, 1599, 1699].map(|time| by_second.cost_micros(time)), [1200, 1200, 1400]);
        assert_eq!(by_second.release_time(1001), 1420);
        assert!(by_second.release_time(5000) < 5000);
    }

    #[test]
    fn amounts_are_exact() {
        assert_eq!([0, 5600, 10_000_000, 1_250_000].map(format_micros), ["0", "0.0056", "10", "1.25"]);
        assert_eq!([0.00595, -0.1, f64::NAN, 1e9].map(to_micros), [Some(5950), None, None, None]);
    }
}
