//! `FieldsV1`: a set of fields as JSON.
//!
//! Source: k8s.io/apimachinery `meta/v1.FieldsV1`; each member is an element with what is below it, and
//! `.` says that the path itself is in the set where something is below it too.

use super::element::Element;
use super::set::FieldSet;
use serde_json::{Map, Value};

const SELF: &str = ".";

impl FieldSet {
    /// Reads `fieldsV1`; `None` if it is not of the form.
    #[must_use]
    pub fn from_fields_v1(fields: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (text, below) in fields.as_object()? {
            if text == SELF {
                continue;
            }
            let element = Element::parse(text)?;
            let fields = below.as_object()?;
            // An element with nothing below is there for itself.
            let member = fields.is_empty() || fields.contains_key(SELF);
            set.insert_node(element, member, Self::from_fields_v1(below)?);
        }
        Some(set)
    }

    /// Writes `fieldsV1`.
    #[must_use]
    pub fn to_fields_v1(&self) -> Value {
        Value::Object(self.members())
    }

    fn members(&self) -> Map<String, Value> {
        let members = self.nodes().map(|(element, member, below)| {
            let mut fields = below.members();
            if member && !fields.is_empty() {
                fields.insert(SELF.to_owned(), Value::Object(Map::new()));
            }
            (element.encode(), Value::Object(fields))
        });
        members.collect()
    }
}
