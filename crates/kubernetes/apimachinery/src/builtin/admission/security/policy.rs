//! Parses the Pod security policy from a namespace's labels.

use crate::builtin::common::value::is_set;
use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::fmt;

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";

/// A Pod Security Standards level, ordered from least to most restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Unrestricted.
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Enforces Pod hardening best practices.
    Restricted,
}

/// A version of the standards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The newest.
    Latest,
    /// The standards as of Kubernetes 1.x.
    Minor(u32),
}

impl Version {
    /// Returns the minor version, or `u32::MAX` for `Latest`.
    pub fn minor(self) -> u32 {
        match self {
            Self::Latest => u32::MAX,
            Self::Minor(minor) => minor,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        if text == "latest" {
            return Some(Self::Latest);
        }
        let minor = text.strip_prefix("v1.")?;
        let is_canonical = minor.bytes().all(|byte| byte.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
        minor.parse().ok().filter(|_| is_canonical).map(Self::Minor)
    }
}

/// A level at a specific version of the standards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelVersion {
    /// Level.
    pub level: Level,
    /// Version.
    pub version: Version,
}

impl LevelVersion {
    /// Whether the level allows every Pod.
    pub(crate) fn is_privileged(self) -> bool {
        self.level == Level::Privileged
    }
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        match self.version {
            Version::Latest => write!(f, "{level}:latest"),
            Version::Minor(minor) => write!(f, "{level}:v1.{minor}"),
        }
    }
}

/// The Pod security levels of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Violations reject the Pod.
    pub enforce: LevelVersion,
    /// Violations add an audit annotation.
    pub audit: LevelVersion,
    /// Violations return a warning to the client.
    pub warn: LevelVersion,
}

impl Policy {
    /// Returns a namespace's policy and any label errors. An invalid level falls back to `restricted` for `enforce` and
    /// to `privileged` for the other modes.
    pub fn of(namespace: &Value) -> (Self, Vec<FieldError>) {
        let labels = &namespace["metadata"]["labels"];
        let mut errors = Vec::new();
        let enforce = parse_mode(labels, "enforce", Level::Restricted, &mut errors);
        let audit = parse_mode(labels, "audit", Level::Privileged, &mut errors);
        let mut warn = parse_mode(labels, "warn", Level::Privileged, &mut errors);
        // `warn` defaults to the `enforce` level.
        let has_label = |label: &str| is_set(labels, &format!("{LABEL_PREFIX}{label}"));
        let enforce_is_valid = !errors.iter().any(|error| error.field.ends_with("/enforce]"));
        if has_label("enforce") && enforce_is_valid && !has_label("warn") {
            warn.level = enforce.level;
            if !has_label("warn-version") {
                warn.version = enforce.version;
            }
        }
        (Self { enforce, audit, warn }, errors)
    }
}

fn parse_mode(labels: &Value, mode: &str, fallback: Level, errors: &mut Vec<FieldError>) -> LevelVersion {
    let mut report_invalid = |label: &str, value: &str, detail: &str| {
        errors.push(FieldError {
            kind: FieldErrorKind::Invalid,
            field: format!("metadata.labels[{label}]"),
            value: Some(value.into()),
            detail: detail.into(),
        });
    };
    let mut standard = LevelVersion { level: Level::Privileged, version: Version::Latest };
    let label = format!("{LABEL_PREFIX}{mode}");
    if let Some(level) = labels.get(&label).and_then(Value::as_str) {
        standard.level = match level {
            "privileged" => Level::Privileged,
            "baseline" => Level::Baseline,
            "restricted" => Level::Restricted,
            other => {
                report_invalid(&label, other, "must be one of privileged, baseline, restricted");
                fallback
            }
        };
    }
    let label = format!("{LABEL_PREFIX}{mode}-version");
    if let Some(version) = labels.get(&label).and_then(Value::as_str) {
        match Version::parse(version) {
            Some(version) => standard.version = version,
            None => report_invalid(&label, version, "must be \"latest\" or \"v1.x\""),
        }
    }
    standard
}
