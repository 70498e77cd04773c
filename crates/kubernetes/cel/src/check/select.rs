//! Type-checks field selection, `has()` and indexing.

use super::{Checker, TypedExpr};
use crate::bounds::Bounds;
use crate::program::{Field, Node};
use crate::syntax::{Expr, Kind};
use crate::types::{self, Type, common_type, unescape};

impl Checker<'_> {
    pub(super) fn check_select(&mut self, expr: &Expr, operand: &Expr, field: &str, optional: bool) -> TypedExpr {
        // A declared dotted name takes precedence over field selection.
        if !optional
            && let Some(name) = dotted_name(expr)
            && !self.is_local(&name)
            && let Some(found) = self.resolve(&name)
        {
            return found;
        }
        let operand = self.check(operand);
        let Some((type_, operand_is_optional)) = self.field_type(expr.offset, &operand.type_, field) else {
            return Self::error_placeholder();
        };
        let field = field_ref(field, &operand.type_, &type_);
        // cel-go does not count a plain selection from an optional or dynamic value.
        let is_counted = optional || !(operand_is_optional || operand.type_.is_dyn());
        TypedExpr {
            type_: if optional || operand_is_optional { into_optional(type_) } else { type_ },
            cost: operand.cost.plus(Bounds::exactly(is_counted.into())),
            node: Node::Select { operand: Box::new(operand.node), field, optional },
        }
    }

    pub(super) fn check_has(&mut self, offset: usize, operand: &Expr, field: &str) -> TypedExpr {
        let operand = self.check(operand);
        let Some((type_, _)) = self.field_type(offset, &operand.type_, field) else {
            return Self::error_placeholder();
        };
        let field = field_ref(field, &operand.type_, &type_);
        let node = Node::Has { operand: Box::new(operand.node), field };
        TypedExpr { node, type_: Type::BOOL, cost: operand.cost }
    }

    /// Returns the field's type and whether the operand is optional.
    fn field_type(&mut self, offset: usize, type_: &Type, field: &str) -> Option<(Type, bool)> {
        let found = match &type_.kind {
            types::Kind::Dyn | types::Kind::Bottom => Some(self.dynamic_element()),
            types::Kind::Map(map) if common_type(&map.key, &Type::STRING).is_some() => Some(map.value.clone()),
            types::Kind::Object(fields) => {
                let found = unescape(field).and_then(|name| fields.field(&name));
                if found.is_none() {
                    self.report(offset, format!("undefined field '{field}'"));
                    return None;
                }
                found
            }
            types::Kind::Optional(inner) => {
                return self.field_type(offset, inner, field).map(|(type_, _)| (type_, true));
            }
            _ => None,
        };
        if found.is_none() {
            self.report(offset, format!("type '{type_}' does not support field selection"));
        }
        found.map(|type_| (type_, false))
    }

    pub(super) fn check_index(&mut self, offset: usize, operand: &Expr, index: &Expr, optional: bool) -> TypedExpr {
        let (operand, index) = (self.check(operand), self.check(index));
        let (inner, operand_is_optional) = match &operand.type_.kind {
            types::Kind::Optional(inner) => (&**inner, true),
            _ => (&operand.type_, false),
        };
        let type_ = match &inner.kind {
            types::Kind::Dyn | types::Kind::Bottom => Some(self.dynamic_element()),
            types::Kind::List(list) => common_type(&index.type_, &Type::INT).map(|_| list.item.clone()),
            types::Kind::Map(map) => common_type(&index.type_, &map.key).map(|_| map.value.clone()),
            _ => None,
        };
        let Some(type_) = type_ else {
            return self.report_no_overload(offset, if optional { "_[?_]" } else { "_[_]" }, false, &[operand, index]);
        };
        TypedExpr {
            type_: if optional || operand_is_optional { into_optional(type_) } else { type_ },
            cost: operand.cost.plus(index.cost).plus(Bounds::ONE),
            node: Node::Index { operand: Box::new(operand.node), index: Box::new(index.node), optional },
        }
    }

    /// Whether the first segment of a dotted name is a macro variable, which shadows other names.
    pub(super) fn is_local(&self, name: &str) -> bool {
        let first = name.split('.').next();
        self.locals.iter().any(|(local, _)| Some(local.as_str()) == first)
    }
}

/// Makes a type optional unless it already is.
fn into_optional(type_: Type) -> Type {
    if matches!(type_.kind, types::Kind::Optional(_)) { type_ } else { Type::optional(type_) }
}

/// Builds a field reference, caching its type if the operand is an object.
fn field_ref(field: &str, operand: &Type, type_: &Type) -> Field {
    let is_object = match &operand.kind {
        types::Kind::Optional(inner) => inner.fields().is_some(),
        _ => operand.fields().is_some(),
    };
    Field {
        key: field.into(),
        name: unescape(field).unwrap_or_else(|| field.to_owned()),
        type_: is_object.then(|| type_.clone()),
    }
}

/// Returns `a.b.c` if the expression is a chain of plain selections.
pub(super) fn dotted_name(expr: &Expr) -> Option<String> {
    let mut parts = Vec::new();
    let mut expr = expr;
    loop {
        match &expr.kind {
            Kind::Name(name) => {
                parts.push(name.as_str());
                parts.reverse();
                return Some(parts.join("."));
            }
            Kind::Select { operand, field, optional: false } => {
                parts.push(field);
                expr = operand;
            }
            _ => return None,
        }
    }
}
