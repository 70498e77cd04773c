//! Type-checks list, map and object literals.

use super::{Checker, TypedExpr};
use crate::bounds::Bounds;
use crate::library::cost;
use crate::program::{Element, Node};
use crate::syntax::{Expr, Item};
use crate::types::{Kind, Type, common_type, unescape};
use crate::value::Value;

impl Checker<'_> {
    pub(super) fn check_list(&mut self, items: &[Item]) -> TypedExpr {
        let mut type_ = Type::new(Kind::Bottom);
        let mut total_cost = Bounds::exactly(cost::LIST);
        let elements: Vec<Element> =
            items.iter().map(|item| self.check_element(item, &mut type_, &mut total_cost)).collect();
        TypedExpr {
            type_: Type::list(type_).with_size(element_count(items.iter())),
            cost: total_cost,
            node: list_node(elements),
        }
    }

    pub(super) fn check_map(&mut self, entries: &[(Expr, Item)]) -> TypedExpr {
        let (mut key_type, mut type_) = (Type::new(Kind::Bottom), Type::new(Kind::Bottom));
        let mut total_cost = Bounds::exactly(cost::MAP);
        let mut elements = Vec::with_capacity(entries.len());
        for (key, item) in entries {
            let offset = key.offset;
            let key = self.check(key);
            total_cost = total_cost.plus(key.cost);
            // Composite keys would let a type double in size at each nesting level.
            if !is_valid_key_type(&key.type_) {
                self.report(offset, format!("unsupported key type '{}'", key.type_));
                continue;
            }
            self.unify(offset, &mut key_type, &key.type_);
            elements.push((key.node, self.check_element(item, &mut type_, &mut total_cost)));
        }
        let size = element_count(entries.iter().map(|(_, item)| item));
        TypedExpr { type_: Type::map_of(key_type, type_).with_size(size), cost: total_cost, node: Node::Map(elements) }
    }

    pub(super) fn check_object(&mut self, offset: usize, name: &str, fields: &[(String, Item)]) -> TypedExpr {
        let type_ = self.environment.object_type(name.trim_start_matches('.'));
        let Some((type_, declared)) = type_.and_then(|type_| Some((type_.clone(), type_.fields()?.clone()))) else {
            return self.report_undeclared(offset, name);
        };
        let mut total_cost = Bounds::exactly(cost::OBJECT);
        let mut elements = Vec::with_capacity(fields.len());
        for (field, item) in fields {
            let mut actual = Type::new(Kind::Bottom);
            let element = self.check_element(item, &mut actual, &mut total_cost);
            let found = unescape(field).and_then(|name| declared.field(&name).map(|type_| (name, type_)));
            let Some((name, expected)) = found else {
                self.report(item.value.offset, format!("undefined field '{field}'"));
                continue;
            };
            let literal_type = declared.made(&name).filter(|_| expected.is_dyn());
            let expected = literal_type.filter(|type_| !has_expected_name(type_, &actual)).unwrap_or(expected);
            if common_type(&expected, &actual).is_none() {
                let message =
                    format!("expected type of field '{field}' is '{expected}' but provided type is '{actual}'");
                self.report(item.value.offset, message);
            }
            elements.push((name, element));
        }
        TypedExpr { type_, cost: total_cost, node: Node::Object { type_: declared, fields: elements } }
    }

    /// Checks one element, unifies its type into `type_` and adds its cost to `total_cost`.
    fn check_element(&mut self, item: &Item, type_: &mut Type, total_cost: &mut Bounds) -> Element {
        let value = self.check(&item.value);
        *total_cost = total_cost.plus(value.cost);
        let offset = item.value.offset;
        match &value.type_.kind {
            Kind::Optional(inner) if item.optional => self.unify(offset, type_, inner),
            _ if item.optional && !value.type_.is_dyn() => {
                let message = format!("expected type 'optional_type({0})' but found '{0}'", value.type_);
                self.report(offset, message);
            }
            _ if item.optional => self.unify(offset, type_, &Type::DYN),
            _ => self.unify(offset, type_, &value.type_),
        }
        Element { value: value.node, optional: item.optional }
    }

    /// Kubernetes requires all elements of a literal to have the same type.
    fn unify(&mut self, offset: usize, type_: &mut Type, other: &Type) {
        match common_type(type_, other) {
            Some(joined) => *type_ = joined,
            None if self.allow_mixed_types => *type_ = Type::DYN,
            None => {
                self.report(offset, format!("expected type '{type_}' but found '{other}'"));
            }
        }
    }
}

/// Whether an object literal has the type name expected for its field, such as `Object.spec`.
fn has_expected_name(expected: &Type, actual: &Type) -> bool {
    let (expected, actual) = (expected.innermost().fields(), actual.innermost().fields());
    expected.zip(actual).is_none_or(|(expected, actual)| expected.name() == actual.name())
}

fn is_valid_key_type(type_: &Type) -> bool {
    matches!(type_.kind, Kind::Dyn | Kind::Bottom | Kind::Bool | Kind::Int | Kind::Uint | Kind::String)
}

/// Returns the range of the element count; optional elements may be absent.
fn element_count<'a>(items: impl Iterator<Item = &'a Item>) -> Bounds {
    items.fold(Bounds::exactly(0), |size, item| size.plus(if item.optional { Bounds::up_to(1) } else { Bounds::ONE }))
}

/// Builds a list node, constant-folding it if all elements are literals.
fn list_node(elements: Vec<Element>) -> Node {
    let mut values = Vec::with_capacity(elements.len());
    let mut total_cost = cost::LIST;
    for element in &elements {
        match &element.value {
            Node::Literal(value) if !element.optional => values.push(value.clone()),
            Node::Constant { value, cost } if !element.optional => {
                values.push(value.clone());
                total_cost += cost;
            }
            _ => return Node::List(elements),
        }
    }
    Node::Constant { value: Value::list(values), cost: total_cost }
}
