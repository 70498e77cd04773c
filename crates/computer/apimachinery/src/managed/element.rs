//! One step of a path into an object, as it is written in `fieldsV1` and in messages.

use serde_json::Value;
use std::fmt::{self, Display, Formatter};

/// A scalar as canonical JSON, which compares as the scalar does.
pub(super) type Scalar = String;

/// One step of a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// A field of an object or a key of a map.
    Field(String),
    /// The item of a list with these key fields, by name.
    Key(Vec<(String, Scalar)>),
    /// The item of a set.
    Value(Scalar),
    /// The item at a place.
    Index(usize),
}

impl Element {
    /// The field of this name.
    pub fn field(name: &str) -> Self {
        Self::Field(name.to_owned())
    }

    /// Reads the form of `fieldsV1`: `f:<name>`, `k:<json object>`, `v:<json>` or `i:<index>`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, text) = text.split_once(':')?;
        match kind {
            "f" => Some(Self::field(text)),
            "k" => {
                let Value::Object(fields) = serde_json::from_str(text).ok()? else { return None };
                let mut keys: Vec<_> = fields.into_iter().map(|(name, value)| (name, value.to_string())).collect();
                keys.sort();
                Some(Self::Key(keys))
            }
            "v" => serde_json::from_str::<Value>(text).ok().map(|value| Self::Value(value.to_string())),
            "i" => text.parse().ok().map(Self::Index),
            _ => None,
        }
    }

    /// The form of `fieldsV1`.
    #[must_use]
    pub fn encode(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(keys) => {
                let members: Vec<_> =
                    keys.iter().map(|(name, value)| format!("{}:{value}", Value::from(name.as_str()))).collect();
                format!("k:{{{}}}", members.join(","))
            }
            Self::Value(value) => format!("v:{value}"),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

/// The form of messages: `.name`, `[name="x"]`, `[="x"]`, `[0]`.
impl Display for Element {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(keys) => {
                let members: Vec<_> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", members.join(","))
            }
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

/// A path in the form of messages: `.spec.containers[name="web"].image`.
#[must_use]
pub fn path_text(path: &[Element]) -> String {
    path.iter().map(ToString::to_string).collect()
}
