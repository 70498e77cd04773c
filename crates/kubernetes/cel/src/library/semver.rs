//! Semantic versions.

use super::Function;
use super::cost::Cost;
use super::operators::int_or_overflow;
use crate::error::Error;
use crate::value::{Opaque, OpaqueKind, Value};
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// A semantic version (semver.org). Comparisons ignore build metadata.
#[derive(Clone, Debug)]
pub(crate) struct Semver {
    /// Major, minor, patch.
    numbers: [u64; 3],
    prerelease: Vec<Identifier>,
    build: String,
}

/// A pre-release identifier. Numeric identifiers sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Alphanumeric(String),
}

impl Semver {
    fn parse(text: &str) -> Result<Self, Error> {
        let error_with = |message: &str| Error::new(message);
        if text.is_empty() {
            return Err(error_with("Version string empty"));
        }
        let (text, build) = text.split_once('+').map_or((text, None), |(text, build)| (text, Some(build)));
        let (text, prerelease) =
            text.split_once('-').map_or((text, None), |(text, prerelease)| (text, Some(prerelease)));
        let parts: Vec<&str> = text.split('.').collect();
        let [major, minor, patch] = parts[..] else { return Err(error_with("No Major.Minor.Patch elements found")) };
        let parse_number = |text: &str, component: &str| {
            if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
                return Err(error_with(&format!("Invalid character(s) found in {component} number {text:?}")));
            }
            if text.len() > 1 && text.starts_with('0') {
                return Err(error_with(&format!("{component} number must not contain leading zeroes {text:?}")));
            }
            text.parse().map_err(|_| error_with(&format!("{component} number {text:?} is too large")))
        };
        let numbers = [parse_number(major, "major")?, parse_number(minor, "minor")?, parse_number(patch, "patch")?];
        let is_identifier =
            |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let mut parts = Vec::new();
        for part in prerelease.into_iter().flat_map(|prerelease| prerelease.split('.')) {
            if !is_identifier(part) {
                return Err(error_with(&format!("Invalid character(s) found in prerelease {part:?}")));
            }
            parts.push(match part.bytes().all(|b| b.is_ascii_digit()) {
                true => Identifier::Number(parse_number(part, "Numeric PreRelease version")?),
                false => Identifier::Alphanumeric(part.to_owned()),
            });
        }
        if build.is_some_and(|build| !build.split('.').all(is_identifier)) {
            return Err(error_with("Invalid character(s) found in build meta data"));
        }
        Ok(Self { numbers, prerelease: parts, build: build.unwrap_or_default().to_owned() })
    }

    /// Also accepts a `v` prefix, missing components and leading zeros: `v1.2`, `01.02.03`.
    fn parse_tolerant(text: &str) -> Result<Self, Error> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let mut parts: Vec<String> = text.splitn(3, '.').map(without_leading_zeros).collect();
        if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err(Error::new("short version cannot contain PreRelease/Build meta data"));
        }
        parts.resize(3, "0".into());
        Self::parse(&parts.join("."))
    }
}

fn without_leading_zeros(text: &str) -> String {
    let stripped = text.trim_start_matches('0');
    if text.len() > 1 && !stripped.starts_with(|c: char| c.is_ascii_digit()) {
        return format!("0{stripped}");
    }
    if text.len() > 1 { stripped.to_owned() } else { text.to_owned() }
}

impl Ord for Semver {
    fn cmp(&self, other: &Self) -> Ordering {
        // A release sorts after its pre-releases.
        let numbers = self.numbers.cmp(&other.numbers);
        let release_order = self.prerelease.is_empty().cmp(&other.prerelease.is_empty());
        numbers.then(release_order).then_with(|| self.prerelease.cmp(&other.prerelease))
    }
}

impl PartialOrd for Semver {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Semver {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Semver {}

impl fmt::Display for Semver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (index, part) in self.prerelease.iter().enumerate() {
            f.write_str(if index == 0 { "-" } else { "." })?;
            match part {
                Identifier::Number(number) => write!(f, "{number}")?,
                Identifier::Alphanumeric(word) => f.write_str(word)?,
            }
        }
        if self.build.is_empty() { Ok(()) } else { write!(f, "+{}", self.build) }
    }
}

macro_rules! component_getter {
    ($name:literal, $index:literal) => {
        Function::new(&[concat!("(Semver).", $name, "() -> int")], Cost::Fixed(1), |arguments, _| match arguments {
            [value] => int_or_overflow(i64::try_from(as_semver(value)?.numbers[$index]).ok()),
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        &["semver(string) -> Semver", "semver(string, bool) -> Semver"],
        Cost::Traverse(1),
        |arguments, _| {
            let version = parse(arguments)??;
            Ok(Value::Opaque(Opaque(OpaqueKind::Semver(Arc::new(version)))))
        },
    ),
    Function::new(
        &["isSemver(string) -> bool", "isSemver(string, bool) -> bool"],
        Cost::Traverse(1),
        |arguments, _| Ok(parse(arguments)?.is_ok().into()),
    ),
    component_getter!("major", 0),
    component_getter!("minor", 1),
    component_getter!("patch", 2),
    Function::new(&["(Semver).isGreaterThan(Semver) -> bool"], Cost::Fixed(1), |arguments, _| {
        Ok(compare(arguments)?.is_gt().into())
    }),
    Function::new(&["(Semver).isLessThan(Semver) -> bool"], Cost::Fixed(1), |arguments, _| {
        Ok(compare(arguments)?.is_lt().into())
    }),
    Function::new(&["(Semver).compareTo(Semver) -> int"], Cost::Fixed(1), |arguments, _| {
        Ok(Value::Int(compare(arguments)? as i64))
    }),
];

/// The outer error is an argument type mismatch; the inner one is a parse error.
fn parse(arguments: &[Value<'_>]) -> Result<Result<Semver, Error>, Error> {
    match arguments {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => Ok(Semver::parse(text)),
        [Value::String(text), Value::Bool(true)] => Ok(Semver::parse_tolerant(text)),
        _ => Err(Error::NoSuchOverload),
    }
}

fn as_semver<'a>(value: &'a Value<'_>) -> Result<&'a Semver, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Semver(version))) => Ok(version),
        _ => Err(Error::NoSuchOverload),
    }
}

fn compare(arguments: &[Value<'_>]) -> Result<Ordering, Error> {
    match arguments {
        [a, b] => Ok(as_semver(a)?.cmp(as_semver(b)?)),
        _ => Err(Error::NoSuchOverload),
    }
}
