//! `FieldsV1`: a set of fields as JSON.
//!
//! Each JSON key is a path element whose value holds its children. The key `.` marks a node that has children and is
//! itself in the set. Source: k8s.io/apimachinery `meta/v1.FieldsV1`.

use super::element::Element;
use super::set::FieldSet;
use serde_json::{Map, Value};

const SELF_KEY: &str = ".";

impl FieldSet {
    /// Decodes `fieldsV1`. Returns `None` if it is malformed.
    pub(crate) fn from_fields_v1(fields: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (key, children) in fields.as_object()? {
            if key == SELF_KEY {
                continue;
            }
            let element = Element::parse(key)?;
            let fields = children.as_object()?;
            // A leaf is always a member.
            let is_member = fields.is_empty() || fields.contains_key(SELF_KEY);
            set.insert_node(element, is_member, Self::from_fields_v1(children)?);
        }
        Some(set)
    }

    /// Encodes the set as `fieldsV1`.
    pub(crate) fn to_fields_v1(&self) -> Value {
        Value::Object(self.encode_children())
    }

    fn encode_children(&self) -> Map<String, Value> {
        let entries = self.nodes().map(|(element, is_member, children)| {
            let mut fields = children.encode_children();
            if is_member && !fields.is_empty() {
                fields.insert(SELF_KEY.to_owned(), Value::Object(Map::new()));
            }
            (element.encode(), Value::Object(fields))
        });
        entries.collect()
    }
}
