//! Resource quantities: `100m`, `1.5Gi`, `2e3`. Exact; no floating point.
//!
//! Source: k8s.io/apimachinery `pkg/api/resource`: a value has at most nano precision (finer is
//! rounded away from zero) and at most 2^63-1 in magnitude (more is capped).

#[cfg(test)]
mod tests;

use serde_json::Value;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Add, AddAssign, Neg, Sub, SubAssign};

/// Nano units per whole unit.
const NANOS_PER_UNIT: i128 = 1_000_000_000;
/// The largest magnitude of a parsed quantity, in nano units.
const MAX_NANOS: i128 = i64::MAX as i128 * NANOS_PER_UNIT;
/// Maximum power of ten to multiply by. Any larger power overflows anyway, so this bounds the work per parse.
const MAX_EXPONENT: i32 = 64;

const BINARY_SUFFIXES: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
/// Suffix and power of ten.
const DECIMAL_SUFFIXES: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];

/// The notation in which a quantity is parsed and printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// `12e6`
    DecimalExponent,
    /// `12Mi`
    BinarySi,
    /// `12M`
    #[default]
    DecimalSi,
}

/// An error parsing a [`Quantity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The input does not match the quantity syntax.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    /// The numeric part is invalid.
    #[error("unable to parse numeric part of quantity")]
    Numeric,
    /// The suffix is unknown.
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

/// A fixed-point number. Comparisons ignore the format.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quantity {
    nanos: i128,
    format: Format,
}

impl Quantity {
    /// Zero.
    pub const ZERO: Self = Self { nanos: 0, format: Format::DecimalSi };

    /// Parses `100m`, `1.5Gi`, `2e3`.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let (negative, rest) = match text.as_bytes().first() {
            Some(b'-') => (true, &text[1..]),
            Some(b'+') => (false, &text[1..]),
            _ => (false, text),
        };
        let number_len = rest.bytes().take_while(|b| b.is_ascii_digit() || *b == b'.').count();
        let (number, suffix) = rest.split_at(number_len);
        if number.is_empty() {
            return Err(ParseError::Format);
        }
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
            return Err(ParseError::Numeric);
        }
        let (base, exponent, format) = parse_suffix(suffix)?;
        let nanos = to_nanos(whole, fraction, base, exponent);
        Ok(Self { nanos: if negative { -nanos } else { nanos }, format })
    }

    /// Parses a JSON string or number.
    ///
    /// # Errors
    ///
    /// See [`ParseError`]; other types are [`ParseError::Format`].
    pub fn from_value(value: &Value) -> Result<Self, ParseError> {
        match value {
            Value::String(text) => Self::parse(text),
            Value::Number(number) => Self::parse(&number.to_string()),
            _ => Err(ParseError::Format),
        }
    }

    /// Creates a quantity from whole units.
    pub fn from_units(units: i64, format: Format) -> Self {
        Self { nanos: i128::from(units) * NANOS_PER_UNIT, format }
    }

    /// Creates a quantity from thousandths of a unit.
    pub fn from_milli(milli: i64, format: Format) -> Self {
        Self { nanos: i128::from(milli) * (NANOS_PER_UNIT / 1000), format }
    }

    /// The value in units, rounded up (away from zero).
    pub fn value(self) -> i64 {
        saturate(div_away_from_zero(self.nanos, NANOS_PER_UNIT))
    }

    /// The value in thousandths, rounded up (away from zero).
    pub fn milli_value(self) -> i64 {
        saturate(div_away_from_zero(self.nanos, NANOS_PER_UNIT / 1000))
    }

    /// Whether it is zero.
    pub fn is_zero(self) -> bool {
        self.nanos == 0
    }

    /// Whether it is below zero.
    pub fn is_negative(self) -> bool {
        self.nanos < 0
    }

    /// Returns the notation used for printing.
    pub fn format(self) -> Format {
        self.format
    }
}

/// `(base, exponent, format)` of a suffix.
fn parse_suffix(suffix: &str) -> Result<(i128, i32, Format), ParseError> {
    if let Some(power) = BINARY_SUFFIXES.iter().position(|s| *s == suffix).filter(|p| *p > 0) {
        return Ok((1024, i32::try_from(power).unwrap_or_default(), Format::BinarySi));
    }
    if let Some((_, power)) = DECIMAL_SUFFIXES.iter().find(|(s, _)| *s == suffix) {
        return Ok((10, *power, Format::DecimalSi));
    }
    if let Some(exponent) = suffix.strip_prefix(['e', 'E']) {
        let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ParseError::Suffix);
        }
        let exponent = exponent.parse::<i32>().map_err(|_| ParseError::Suffix)?;
        return Ok((10, exponent, Format::DecimalExponent));
    }
    let is_suffix_byte = |b: u8| b"eEinumkKMGTP+-".contains(&b) || b.is_ascii_digit();
    Err(if suffix.bytes().all(is_suffix_byte) { ParseError::Suffix } else { ParseError::Format })
}

/// `whole.fraction * base^exponent` in nano units, rounded away from zero and capped.
fn to_nanos(whole: &str, fraction: &str, base: i128, exponent: i32) -> i128 {
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    if whole.is_empty() && fraction.is_empty() {
        return 0;
    }
    // The number is `digits * 10^shift`, with shift counted in nano units.
    let exponent = exponent.clamp(-1_000_000, 1_000_000);
    let (scale, mut shift) = if base == 10 { (1, exponent) } else { (base.pow(exponent.unsigned_abs()), 0) };
    shift += 9 - i32::try_from(fraction.len()).unwrap_or(i32::MAX / 2);
    let mut mantissa: i128 = 0;
    let mut inexact = false;
    for digit in whole.bytes().chain(fraction.bytes()).map(|b| i128::from(b - b'0')) {
        // Digits beyond what a mantissa holds only matter for rounding.
        if mantissa < i128::pow(10, 18) && !inexact {
            mantissa = mantissa * 10 + digit;
        } else {
            // Keep as many digits as can be multiplied by `scale` without overflow (1024^6 < 2^61).
            match mantissa.checked_mul(10).filter(|m| *m <= i128::MAX / scale / 2) {
                Some(m) if !inexact => mantissa = m + digit,
                _ => {
                    inexact |= digit != 0;
                    shift += 1;
                }
            }
        }
    }
    let Some(mut value) = mantissa.checked_mul(scale) else { return MAX_NANOS };
    for _ in 0..shift.clamp(0, MAX_EXPONENT) {
        value = value.saturating_mul(10);
        if value >= MAX_NANOS {
            return MAX_NANOS;
        }
    }
    for _ in 0..(-shift).max(0) {
        inexact |= value % 10 != 0;
        value /= 10;
        if value == 0 {
            break;
        }
    }
    value.saturating_add(i128::from(inexact)).min(MAX_NANOS)
}

fn div_away_from_zero(value: i128, divisor: i128) -> i128 {
    let quotient = value / divisor;
    if value % divisor == 0 { quotient } else { quotient + value.signum() }
}

fn saturate(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

/// Prints the canonical form: an integer mantissa with the largest suffix that loses no precision.
impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nanos == 0 {
            return f.write_str("0");
        }
        let is_integer = self.nanos % NANOS_PER_UNIT == 0;
        if self.format == Format::BinarySi && is_integer && self.nanos.abs() >= 1024 * NANOS_PER_UNIT {
            let (mut mantissa, mut power) = (self.nanos / NANOS_PER_UNIT, 0);
            while power + 1 < BINARY_SUFFIXES.len() && mantissa % 1024 == 0 {
                mantissa /= 1024;
                power += 1;
            }
            return write!(f, "{mantissa}{}", BINARY_SUFFIXES[power]);
        }
        let (mut mantissa, mut power) = (self.nanos, 0);
        while power + 1 < DECIMAL_SUFFIXES.len() && mantissa % 1000 == 0 {
            mantissa /= 1000;
            power += 1;
        }
        let (suffix, exponent) = DECIMAL_SUFFIXES[power];
        match self.format {
            Format::DecimalExponent if exponent != 0 => write!(f, "{mantissa}e{exponent}"),
            Format::DecimalExponent => write!(f, "{mantissa}"),
            _ => write!(f, "{mantissa}{suffix}"),
        }
    }
}

impl std::str::FromStr for Quantity {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::parse(text)
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

/// Saturating addition. The result has the format of the left operand, unless that operand is zero.
impl Add for Quantity {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        let format = if self.is_zero() { other.format } else { self.format };
        Self { nanos: self.nanos.saturating_add(other.nanos), format }
    }
}

impl Neg for Quantity {
    type Output = Self;
    fn neg(self) -> Self {
        Self { nanos: self.nanos.saturating_neg(), format: self.format }
    }
}

impl Sub for Quantity {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        self + -other
    }
}

impl AddAssign for Quantity {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Quantity {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl std::iter::Sum for Quantity {
    fn sum<I: Iterator<Item = Self>>(iter: I) -> Self {
        iter.fold(Self::ZERO, Add::add)
    }
}
