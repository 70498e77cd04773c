//! Lists, maps and objects that an expression makes.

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
        Typed { type_: Type::list(type_).sized(size(items.iter())), cost: total, node: prepare(parts) }
    }

    pub(super) fn map(&mut self, entries: &[(Expr, Item)]) -> Typed {
        let (mut key_type, mut type_) = (Type::new(Kind::Nothing), Type::new(Kind::Nothing));
        let mut total = Bounds::exactly(cost::MAP);
        let mut parts = Vec::with_capacity(entries.len());
        for (key, item) in entries {
            let at = key.at;
            let key = self.check(key);
            total = total.plus(key.cost);
            // Without this, a type could be twice as large as the one that it is made of.
            if !is_key(&key.type_) {
                self.issue(at, format!("unsupported key type '{}'", key.type_));
                continue;
            }
            self.unite(at, &mut key_type, &key.type_);
            parts.push((key.node, self.part(item, &mut type_, &mut total)));
        }
        let size = size(entries.iter().map(|(_, item)| item));
        Typed { type_: Type::map_of(key_type, type_).sized(size), cost: total, node: Node::Map(parts) }
    }

    pub(super) fn object(&mut self, at: usize, name: &str, fields: &[(String, Item)]) -> Typed {
        let type_ = self.environment.object_type(name.trim_start_matches('.'));
        let Some((type_, known)) = type_.and_then(|type_| Some((type_.clone(), type_.fields()?.clone()))) else {
            return self.undeclared(at, name);
        };
        let mut total = Bounds::exactly(cost::OBJECT);
        let mut parts = Vec::with_capacity(fields.len());
        for (field, item) in fields {
            let mut have = Type::new(Kind::Nothing);
            let part = self.part(item, &mut have, &mut total);
            let found = unescape(field).and_then(|name| known.field(&name).map(|type_| (name, type_)));
            let Some((name, want)) = found else {
                self.issue(item.value.at, format!("undefined field '{field}'"));
                continue;
            };
            let made = known.made(&name).filter(|_| want.is_dyn());
            let want = made.filter(|made| !is_in_place(made, &have)).unwrap_or(want);
            if join(&want, &have).is_none() {
                let message = format!("expected type of field '{field}' is '{want}' but provided type is '{have}'");
                self.issue(item.value.at, message);
            }
            parts.push((name, part));
        }
        Typed { type_, cost: total, node: Node::Object { type_: known, fields: parts } }
    }

    /// A part whose type goes together with those of the parts before.
    fn part(&mut self, item: &Item, type_: &mut Type, total: &mut Bounds) -> Part {
        let value = self.check(&item.value);
        *total = total.plus(value.cost);
        let at = item.value.at;
        match &value.type_.kind {
            Kind::Optional(inner) if item.optional => self.unite(at, type_, inner),
            _ if item.optional && !value.type_.is_dyn() => {
                let message = format!("expected type 'optional_type({0})' but found '{0}'", value.type_);
                self.issue(at, message);
            }
            _ if item.optional => self.unite(at, type_, &Type::DYN),
            _ => self.unite(at, type_, &value.type_),
        }
        Part { value: value.node, optional: item.optional }
    }

    /// Kubernetes wants the parts of a literal to be of one type.
    fn unite(&mut self, at: usize, type_: &mut Type, other: &Type) {
        match join(type_, other) {
            Some(joined) => *type_ = joined,
            None if self.mixed => *type_ = Type::DYN,
            None => {
                self.issue(at, format!("expected type '{type_}' but found '{other}'"));
            }
        }
    }
}

/// Whether an object is made for the field that the name of its type says.
fn is_in_place(place: &Type, have: &Type) -> bool {
    let (place, have) = (place.inmost().fields(), have.inmost().fields());
    place.zip(have).is_none_or(|(place, have)| place.name() == have.name())
}

fn is_key(type_: &Type) -> bool {
    matches!(type_.kind, Kind::Dyn | Kind::Nothing | Kind::Bool | Kind::Int | Kind::Uint | Kind::String)
}

/// How many parts there are, where optional ones may be left out.
fn size<'a>(items: impl Iterator<Item = &'a Item>) -> Bounds {
    items.fold(Bounds::exactly(0), |size, item| size.plus(if item.optional { Bounds::up_to(1) } else { Bounds::ONE }))
}

/// A list. One of literals is made now.
fn prepare(parts: Vec<Part>) -> Node {
    let mut made = Vec::with_capacity(parts.len());
    let mut total = cost::LIST;
    for part in &parts {
        match &part.value {
            Node::Literal(value) if !part.optional => made.push(value.clone()),
            Node::Prepared { value, cost } if !part.optional => {
                made.push(value.clone());
                total += cost;
            }
            _ => return Node::List(parts),
        }
    }
    Node::Prepared { value: Value::list(made), cost: total }
}
