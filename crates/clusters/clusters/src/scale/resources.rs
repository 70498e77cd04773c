//! CPU and memory amounts for the legacy scaling algorithm.

use apimachinery::quantity::{Format, Quantity};
use std::fmt;

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Bytes.
    pub memory: u64,
}

impl Resources {
    /// Whether `used` plus `other` fits within this capacity.
    pub fn has_room_for(&self, used: Self, other: Self) -> bool {
        used.cpu_milli.saturating_add(other.cpu_milli) <= self.cpu_milli
            && used.memory.saturating_add(other.memory) <= self.memory
    }

    /// The sum.
    pub fn plus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory: self.memory.saturating_add(other.memory),
        }
    }

    /// The component-wise maximum.
    pub fn component_max(self, other: Self) -> Self {
        Self { cpu_milli: self.cpu_milli.max(other.cpu_milli), memory: self.memory.max(other.memory) }
    }
}

/// Formats as `cpu 1500m, memory 448Mi`, rounding memory down to MiB.
impl fmt::Display for Resources {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let to_i64 = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
        let cpu = Quantity::from_milli(to_i64(self.cpu_milli), Format::DecimalSi);
        let memory = Quantity::from_units(to_i64(self.memory >> 20 << 20), Format::BinarySi);
        write!(formatter, "cpu {cpu}, memory {memory}")
    }
}
