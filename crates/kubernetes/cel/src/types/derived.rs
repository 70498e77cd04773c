//! Size bounds for the elements of a computed value.
//!
//! Kubernetes looks up a size in the schema by the path of an expression, without the path's first segment, which it
//! takes to be `self`. A computed value has no path. Its element therefore has a path of one segment and gets the size
//! of `self`, and `element.name` gets the size of `self.name`. CRDs depend on this to stay within the limit, so the
//! checker uses that size whenever it is smaller than the element's own.

use super::{Fields, Kind, Type};
use crate::bounds::Bounds;
use std::sync::Arc;

/// An object type whose fields are capped.
#[derive(Debug)]
struct CappedFields {
    fields: Arc<dyn Fields>,
    caps: Caps,
}

/// The source of the caps for the items, keys, values or fields of a type.
#[derive(Clone, Debug)]
enum Caps {
    /// The same type caps all of them.
    All(Type),
    /// Each is capped by its counterpart in this type.
    Counterparts(Type),
}

impl Caps {
    /// Caps `element`. `counterpart` finds the same element in another type.
    fn apply(&self, element: &Type, counterpart: impl FnOnce(&Type) -> Option<Type>) -> Type {
        let cap = match self {
            Self::All(cap) => Some(cap.clone()),
            Self::Counterparts(parent) => counterpart(parent),
        };
        let Some(cap) = cap else { return element.clone() };
        let size = Bounds { min: element.size.min.min(cap.size.max), max: element.size.max.min(cap.size.max) };
        Self::Counterparts(cap).apply_to_elements(element).with_size(size)
    }

    fn apply_to_elements(&self, type_: &Type) -> Type {
        let map_type = |parent: &Type| if let Kind::Map(map) = &parent.kind { Some(Arc::clone(map)) } else { None };
        let item_or_value = |parent: &Type| parent.item().cloned().or_else(|| Some(map_type(parent)?.value.clone()));
        let capped = match &type_.kind {
            Kind::List(list) => Type::merged_list(self.apply(&list.item, item_or_value), list.merge.clone()),
            Kind::Map(map) => Type::map_of(
                self.apply(&map.key, |parent| Some(map_type(parent)?.key.clone())),
                self.apply(&map.value, item_or_value),
            ),
            Kind::Object(fields) => {
                // Nested wrappers would make each field lookup slower, also during an evaluation.
                let fields = Arc::clone(fields.uncapped().unwrap_or(fields));
                Type::object(Arc::new(CappedFields { fields, caps: self.clone() }))
            }
            Kind::Optional(value) => Type::optional(self.apply_to_elements(value)),
            _ => type_.clone(),
        };
        capped.with_size(type_.size)
    }
}

impl Fields for CappedFields {
    fn name(&self) -> &str {
        self.fields.name()
    }

    fn field(&self, name: &str) -> Option<Type> {
        Some(self.caps.apply(&self.fields.field(name)?, |parent| parent.fields()?.field(name)))
    }

    fn made(&self, name: &str) -> Option<Type> {
        self.fields.made(name)
    }

    fn uncapped(&self) -> Option<&Arc<dyn Fields>> {
        Some(&self.fields)
    }
}

impl Type {
    /// Returns this type as that of a computed value, in a rule whose `self` has the type `root`.
    pub(crate) fn with_elements_capped_by(&self, root: &Self) -> Self {
        Caps::All(root.clone()).apply_to_elements(self)
    }
}
