//! What the labels of a namespace demand.

use crate::builtin::value::is_set;
use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::fmt;

const LABELS: &str = "pod-security.kubernetes.io/";

/// A level of the Pod Security Standards; a later one demands more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Everything goes.
    Privileged,
    /// Known ways to more rights are closed.
    Baseline,
    /// Good practice is demanded.
    Restricted,
}

/// A version of the standards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The newest.
    Latest,
    /// That of Kubernetes 1.x.
    Minor(u32),
}

impl Version {
    /// Its number; the newest is above all.
    #[must_use]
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
        let plain = minor.bytes().all(|byte| byte.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
        minor.parse().ok().filter(|_| plain).map(Self::Minor)
    }
}

/// What is demanded: a level as it was in a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Level.
    pub level: Level,
    /// Version.
    pub version: Version,
}

impl Demand {
    /// Whether nothing is demanded.
    #[must_use]
    pub fn is_open(self) -> bool {
        self.level == Level::Privileged
    }
}

impl fmt::Display for Demand {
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

/// What a namespace demands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Of Pods that are to be let in.
    pub enforce: Demand,
    /// So that it is not noted.
    pub audit: Demand,
    /// So that the client is not warned.
    pub warn: Demand,
}

impl Policy {
    /// Reads the labels of a namespace, and tells what is wrong with them. A wrong word demands the most of what is
    /// enforced, and nothing otherwise.
    #[must_use]
    pub fn of(namespace: &Value) -> (Self, Vec<FieldError>) {
        let labels = &namespace["metadata"]["labels"];
        let mut errors = Vec::new();
        let enforce = demand(labels, "enforce", Level::Restricted, &mut errors);
        let audit = demand(labels, "audit", Level::Privileged, &mut errors);
        let mut warn = demand(labels, "warn", Level::Privileged, &mut errors);
        // Who enforces something warns of it, too, unless told otherwise.
        let says = |label: &str| is_set(labels, &format!("{LABELS}{label}"));
        let valid = !errors.iter().any(|error| error.field.ends_with("/enforce]"));
        if says("enforce") && valid && !says("warn") {
            warn.level = enforce.level;
            if !says("warn-version") {
                warn.version = enforce.version;
            }
        }
        (Self { enforce, audit, warn }, errors)
    }
}

fn demand(labels: &Value, mode: &str, otherwise: Level, errors: &mut Vec<FieldError>) -> Demand {
    let mut wrong = |label: &str, value: &str, detail: &str| {
        errors.push(FieldError {
            kind: FieldErrorKind::Invalid,
            field: format!("metadata.labels[{label}]"),
            value: Some(value.into()),
            detail: detail.into(),
        });
    };
    let mut demand = Demand { level: Level::Privileged, version: Version::Latest };
    let label = format!("{LABELS}{mode}");
    if let Some(level) = labels.get(&label).and_then(Value::as_str) {
        demand.level = match level {
            "privileged" => Level::Privileged,
            "baseline" => Level::Baseline,
            "restricted" => Level::Restricted,
            other => {
                wrong(&label, other, "must be one of privileged, baseline, restricted");
                otherwise
            }
        };
    }
    let label = format!("{LABELS}{mode}-version");
    if let Some(version) = labels.get(&label).and_then(Value::as_str) {
        match Version::parse(version) {
            Some(version) => demand.version = version,
            None => wrong(&label, version, "must be \"latest\" or \"v1.x\""),
        }
    }
    demand
}
