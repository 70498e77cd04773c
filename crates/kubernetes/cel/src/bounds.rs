//! Interval arithmetic for static size and cost estimates.

/// An inclusive range. Arithmetic saturates at `u64::MAX`, which means unbounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Lower bound.
    pub min: u64,
    /// Upper bound.
    pub max: u64,
}

impl Bounds {
    /// The unbounded range.
    pub(crate) const UNKNOWN: Self = Self { min: 0, max: u64::MAX };
    pub(crate) const ONE: Self = Self::exactly(1);

    pub(crate) const fn exactly(value: u64) -> Self {
        Self { min: value, max: value }
    }

    pub(crate) const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn times(self, other: Self) -> Self {
        self.combine(other, u64::saturating_mul)
    }

    /// Multiplies by `factor`, rounding up.
    pub(crate) fn scaled(self, factor: f64) -> Self {
        Self { min: scale(self.min, factor), max: scale(self.max, factor) }
    }

    /// Returns the smallest range that contains both.
    pub(crate) fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self { min: operation(self.min, other.min), max: operation(self.max, other.max) }
    }
}

/// `size * factor`, rounded up. Casts of floats saturate.
pub(crate) fn scale(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}
