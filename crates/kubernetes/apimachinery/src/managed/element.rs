//! Field path elements, and their encodings in `fieldsV1` and error messages.

use serde_json::Value;
use std::fmt::{self, Display, Formatter};

/// A scalar encoded as canonical JSON, so that equal values have equal strings.
pub(super) type Scalar = String;

/// One step of a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// A field of an object or a key of a map.
    Field(String),
    /// An associative list item, identified by its key fields sorted by name.
    Key(Vec<(String, Scalar)>),
    /// The item of a set.
    Value(Scalar),
    /// A list item, identified by index.
    Index(usize),
}

impl Element {
    /// Creates a field element.
    pub fn field(name: &str) -> Self {
        Self::Field(name.to_owned())
    }

    /// Parses a `fieldsV1` key: `f:<name>`, `k:<json object>`, `v:<json>` or `i:<index>`.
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

    /// Encodes the element as a `fieldsV1` key.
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

/// Formats the element for error messages: `.name`, `[name="x"]`, `[="x"]` or `[0]`.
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

/// Formats a path for error messages, such as `.spec.containers[name="web"].image`.
pub(crate) fn path_text(path: &[Element]) -> String {
    path.iter().map(ToString::to_string).collect()
}
