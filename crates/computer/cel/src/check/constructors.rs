//! Type-checks list, map and object literals.

use super::{Checker, Typed};
use crate::bounds::Bounds;
use crate::library::cost;
use crate::program::{Node, Part};
use crate::syntax::{Expr, Item};
use crate::types::{Kind, Type, join, unescape};
use crate::value::Value;

impl Checker<'_> {
    pub(super) fn list(&mut self, items: &[Item]) -> Typed {
        let mut type_ = Type::new(Kind::Nothing);
        let mut total = Bounds::exactly(cost::LIST);
        let parts: Vec<Part> = items.iter().map(|item| self.part(item, &mut type_, &mut total)).collect();
        Typed { type_: Type::list(type_).sized(size(items.iter())), cost: total, node: list_node(parts) }
    }

    pub(super) fn map(&mut self, entries: &[(Expr, Item)]) -> Typed {
        let (mut key_type, mut type_) = (Type::new(Kind::Nothing), Type::new(Kind::Nothing));
        let mut total = Bounds::exactly(cost::MAP);
        let mut parts = Vec::with_capacity(entries.len());
        for (key, item) in entries {
            let at = key.at;
            let key = self.check(key);
            total = total.plus(key.cost);
            // Composite keys would let a type double in size at each nesting level.
            if !is_key(&key.type_) {
                self.issue(at, format!("unsupported key type '{}'", key.type_));
                continue;
            }
            self.unify(at, &mut key_type, &key.type_);
            parts.push((key.node, self.part(item, &mut type_, &mut total)));
        }
        let size = size(entries.iter().map(|(_, item)| item));
        Typed { type_: Type::map_of(key_type, type_).sized(size), cost: total, node: Node::Map(parts) }
    }

    pub(super) fn object(&mut self, at: usize, name: &str, fields: &[(String, Item)]) -> Typed {
        let type_ = self.environment.object_type(name.trim_start_matches('.'));
        let Some((type_, declared)) = type_.and_then(|type_| Some((type_.clone(), type_.fields()?.clone()))) else {
            return self.undeclared(at, name);
        };
        let mut total = Bounds::exactly(cost::OBJECT);
        let mut parts = Vec::with_capacity(fields.len());
        for (field, item) in fields {
            let mut actual = Type::new(Kind::Nothing);
            let part = self.part(item, &mut actual, &mut total);
            let found = unescape(field).and_then(|name| declared.field(&name).map(|type_| (name, type_)));
            let Some((name, expected)) = found else {
                self.issue(item.value.at, format!("undefined field '{field}'"));
                continue;
            };
            let literal_type = declared.made(&name).filter(|_| expected.is_dyn());
            let expected = literal_type.filter(|type_| !has_expected_name(type_, &actual)).unwrap_or(expected);
            if join(&expected, &actual).is_none() {
                let message =
                    format!("expected type of field '{field}' is '{expected}' but provided type is '{actual}'");
                self.issue(item.value.at, message);
            }
            parts.push((name, part));
        }
        Typed { type_, cost: total, node: Node::Object { type_: declared, fields: parts } }
    }

    /// Checks one element, unifies its type into `type_` and adds its cost to `total`.
    fn part(&mut self, item: &Item, type_: &mut Type, total: &mut Bounds) -> Part {
        let value = self.check(&item.value);
        *total = total.plus(value.cost);
        let at = item.value.at;
        match &value.type_.kind {
            Kind::Optional(inner) if item.optional => self.unify(at, type_, inner),
            _ if item.optional && !value.type_.is_dyn() => {
                let message = format!("expected type 'optional_type({0})' but found '{0}'", value.type_);
                self.issue(at, message);
            }
            _ if item.optional => self.unify(at, type_, &Type::DYN),
            _ => self.unify(at, type_, &value.type_),
        }
        Part { value: value.node, optional: item.optional }
    }

    /// Kubernetes requires all elements of a literal to have the same type.
    fn unify(&mut self, at: usize, type_: &mut Type, other: &Type) {
        match join(type_, other) {
            Some(joined) => *type_ = joined,
            None if self.mixed => *type_ = Type::DYN,
            None => {
                self.issue(at, format!("expected type '{type_}' but found '{other}'"));
            }
        }
    }
}

/// Whether an object literal has the type name expected for its field, such as `Object.spec`.
fn has_expected_name(expected: &Type, actual: &Type) -> bool {
    let (expected, actual) = (expected.innermost().fields(), actual.innermost().fields());
    expected.zip(actual).is_none_or(|(expected, actual)| expected.name() == actual.name())
}

fn is_key(type_: &Type) -> bool {
    matches!(type_.kind, Kind::Dyn | Kind::Nothing | Kind::Bool | Kind::Int | Kind::Uint | Kind::String)
}

/// Returns the range of the element count; optional elements may be absent.
fn size<'a>(items: impl Iterator<Item = &'a Item>) -> Bounds {
    items.fold(Bounds::exactly(0), |size, item| size.plus(if item.optional { Bounds::up_to(1) } else { Bounds::ONE }))
}

/// Builds a list node, constant-folding it if all elements are literals.
fn list_node(parts: Vec<Part>) -> Node {
    let mut values = Vec::with_capacity(parts.len());
    let mut total = cost::LIST;
    for part in &parts {
        match &part.value {
            Node::Literal(value) if !part.optional => values.push(value.clone()),
            Node::Constant { value, cost } if !part.optional => {
                values.push(value.clone());
                total += cost;
            }
            _ => return Node::List(parts),
        }
    }
    Node::Constant { value: Value::list(values), cost: total }
}
