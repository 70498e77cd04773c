//! The tree-walking interpreter.

mod fold;
#[cfg(test)]
mod tests;

use crate::budget::Budget;
use crate::error::Error;
use crate::library::{Function, cost};
use crate::program::{Field, Node, Part};
use crate::types::Fields;
use crate::value::{Entries, Key, Map, Object, ObjectFields, Text, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The values of the variables of an environment.
pub trait Variables<'v> {
    /// Returns the value of a variable, or `None` if it is unbound. Called on first use in each evaluation, so the
    /// value can be computed lazily and charged to `budget`.
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Value<'v>, Error>>;
}

impl<'v> Variables<'v> for [(&str, Value<'v>)] {
    fn value_of(&self, name: &str, _: &mut Budget) -> Option<Result<Value<'v>, Error>> {
        self.iter().find(|(variable, _)| *variable == name).map(|(_, value)| Ok(value.clone()))
    }
}

impl<'v, const N: usize> Variables<'v> for [(&str, Value<'v>); N] {
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Value<'v>, Error>> {
        self.as_slice().value_of(name, budget)
    }
}

impl<'v> Variables<'v> for Vec<(&str, Value<'v>)> {
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Value<'v>, Error>> {
        self.as_slice().value_of(name, budget)
    }
}

type Evaluated<'v> = Result<Value<'v>, Error>;

pub(crate) struct Evaluator<'a, 'v> {
    names: &'a [String],
    variables: &'a dyn Variables<'v>,
    budget: &'a mut Budget,
    /// Cached variable values, by slot.
    globals: Vec<Option<Value<'v>>>,
    /// Variables of the enclosing macros, innermost last.
    locals: Vec<Value<'v>>,
}

impl<'a, 'v> Evaluator<'a, 'v> {
    pub(crate) fn new(names: &'a [String], variables: &'a dyn Variables<'v>, budget: &'a mut Budget) -> Self {
        Self { names, variables, budget, globals: vec![None; names.len()], locals: Vec::new() }
    }

    /// Evaluates a node. The parser's nesting limit bounds the recursion.
    pub(crate) fn evaluate(&mut self, node: &Node) -> Evaluated<'v> {
        match node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Constant { value, cost } => {
                self.budget.charge(*cost)?;
                Ok(value.clone())
            }
            Node::Global(slot) => self.global(*slot),
            Node::Local(slot) => {
                self.budget.charge(1)?;
                self.locals.get(*slot).cloned().ok_or(Error::NoSuchOverload)
            }
            Node::Select { operand, field, optional } => {
                let operand = self.evaluate(operand)?;
                self.budget.charge(1)?;
                select(&operand, field, *optional)
            }
            Node::Has { operand, field } => {
                let operand = self.evaluate(operand)?;
                Ok(lookup(&operand, field)?.is_some().into())
            }
            Node::Index { operand, index, optional } => {
                let operand = self.evaluate(operand)?;
                let index = self.evaluate(index)?;
                self.budget.charge(1)?;
                at_index(&operand, &index, *optional)
            }
            Node::Call { functions, arguments } => self.call(functions, arguments),
            Node::And(terms) => self.logical(terms, false),
            Node::Or(terms) => self.logical(terms, true),
            Node::Conditional(parts) => {
                let [condition, yes, no] = &**parts;
                let holds = self.evaluate(condition)?.as_bool().ok_or(Error::NoSuchOverload)?;
                self.evaluate(if holds { yes } else { no })
            }
            Node::List(parts) => self.list(parts),
            Node::Map(parts) => self.map(parts),
            Node::Object { type_, fields } => self.object(type_, fields),
            Node::Bind { value, body } => {
                let value = self.evaluate(value)?;
                self.locals.push(value);
                let result = self.evaluate(body);
                self.locals.pop();
                result
            }
            Node::Fold(fold) => self.fold(fold),
        }
    }

    fn global(&mut self, slot: usize) -> Evaluated<'v> {
        self.budget.charge(1)?;
        if let Some(Some(value)) = self.globals.get(slot) {
            return Ok(value.clone());
        }
        let name = self.names.get(slot).map(String::as_str).unwrap_or_default();
        let value = self.variables.value_of(name, self.budget);
        let value = value.ok_or_else(|| Error::new(format!("no such attribute(s): {name}")))??;
        if let Some(cached) = self.globals.get_mut(slot) {
            *cached = Some(value.clone());
        }
        Ok(value)
    }

    fn call(&mut self, functions: &[&'static Function], arguments: &[Node]) -> Evaluated<'v> {
        match arguments {
            [a] => {
                let arguments = [self.evaluate(a)?];
                self.run(functions, &arguments)
            }
            [a, b] => {
                let a = self.evaluate(a)?;
                let lazy = functions.first().is_some_and(|function| function.lazy);
                let needed = !(lazy && matches!(a, Value::Optional(Some(_))));
                let b = if needed { self.evaluate(b)? } else { Value::Null };
                let arguments = [a, b];
                self.run(functions, &arguments)
            }
            _ => {
                let arguments =
                    arguments.iter().map(|argument| self.evaluate(argument)).collect::<Result<Vec<_>, _>>()?;
                self.run(functions, &arguments)
            }
        }
    }

    /// Calls the first overload that accepts the arguments. There are several candidates if an argument is `dyn`.
    fn run(&mut self, functions: &[&'static Function], arguments: &[Value<'v>]) -> Evaluated<'v> {
        let mut result = Err(Error::NoSuchOverload);
        for function in functions {
            self.budget.charge(function.cost.actual(arguments))?;
            result = (function.call)(arguments, self.budget);
            if !matches!(result, Err(Error::NoSuchOverload)) {
                break;
            }
        }
        result
    }

    /// Evaluates `||` if `short_circuit_on` is true and `&&` otherwise. Errors propagate only if no term short-circuits.
    fn logical(&mut self, terms: &[Node], short_circuit_on: bool) -> Evaluated<'v> {
        let mut error = None;
        for term in terms {
            match self.evaluate(term) {
                Ok(Value::Bool(value)) if value == short_circuit_on => return Ok(short_circuit_on.into()),
                Ok(Value::Bool(_)) => {}
                Ok(_) => error = error.or(Some(Error::NoSuchOverload)),
                Err(message) if message.is_absorbable() => error = error.or(Some(message)),
                Err(message) => return Err(message),
            }
        }
        error.map_or(Ok((!short_circuit_on).into()), Err)
    }

    fn list(&mut self, parts: &[Part]) -> Evaluated<'v> {
        self.budget.charge(cost::LIST)?;
        let mut items = Vec::with_capacity(parts.len());
        for part in parts {
            items.extend(self.part(part)?);
        }
        Ok(Value::list(items))
    }

    fn map(&mut self, parts: &[(Node, Part)]) -> Evaluated<'v> {
        self.budget.charge(cost::MAP)?;
        let mut entries = Entries::new();
        for (key, part) in parts {
            let key = self.evaluate(key)?;
            let key = Key::of(&key).filter(|_| !matches!(key, Value::Double(_)));
            let key = key.ok_or_else(|| Error::new("unsupported key type"))?;
            if let Some(value) = self.part(part)? {
                entries.insert(key, value);
            }
        }
        Ok(Value::Map(Map::new(entries)))
    }

    fn object(&mut self, type_: &Arc<dyn Fields>, parts: &[(String, Part)]) -> Evaluated<'v> {
        self.budget.charge(cost::OBJECT)?;
        let mut fields = BTreeMap::new();
        for (name, part) in parts {
            if let Some(value) = self.part(part)? {
                fields.insert(name.clone(), value);
            }
        }
        Ok(Value::Object(Object { type_: type_.clone(), fields: ObjectFields::Owned(Arc::new(fields)) }))
    }

    /// Evaluates an element of a literal. Returns `None` for an absent optional element.
    fn part(&mut self, part: &Part) -> Result<Option<Value<'v>>, Error> {
        match self.evaluate(&part.value)? {
            Value::Optional(value) if part.optional => Ok(value.map(|value| (*value).clone())),
            _ if part.optional => Err(Error::NoSuchOverload),
            value => Ok(Some(value)),
        }
    }
}

/// Looks up an object field or map key.
fn lookup<'v>(operand: &Value<'v>, field: &Field) -> Result<Option<Value<'v>>, Error> {
    match operand {
        Value::Object(object) => match &field.type_ {
            Some(type_) => object.read(&field.name, type_).transpose(),
            None => object.get(&field.name).transpose(),
        },
        Value::Map(map) => map.get(&Key::String(Text::Shared(field.key.clone()))).transpose(),
        Value::Optional(Some(value)) => lookup(value, field),
        Value::Optional(None) => Ok(None),
        _ => Err(Error::NoSuchOverload),
    }
}

fn select<'v>(operand: &Value<'v>, field: &Field, optional: bool) -> Evaluated<'v> {
    let found = lookup(operand, field)?;
    if optional || matches!(operand, Value::Optional(_)) {
        return Ok(into_optional(found));
    }
    found.ok_or_else(|| Error::new(format!("no such key: {}", field.key)))
}

/// Wraps a lookup result in an optional, unless it already is one.
fn into_optional(value: Option<Value<'_>>) -> Value<'_> {
    match value {
        Some(value @ Value::Optional(_)) => value,
        Some(value) => Value::some(value),
        None => Value::Optional(None),
    }
}

fn at_index<'v>(operand: &Value<'v>, index: &Value<'v>, optional: bool) -> Evaluated<'v> {
    let (inner, chained) = match operand {
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => (&**inner, true),
        _ => (operand, false),
    };
    let key = Key::of(index);
    let (found, missing) = match inner {
        Value::List(list) => {
            let position = match key {
                Some(Key::Int(index)) => usize::try_from(index).ok(),
                Some(Key::Uint(index)) => usize::try_from(index).ok(),
                _ => return Err(Error::new("unsupported index type")),
            };
            (position.and_then(|position| list.get(position)).transpose()?, "index out of bounds")
        }
        Value::Map(map) => (key.and_then(|key| map.get(&key)).transpose()?, "no such key"),
        _ => return Err(Error::NoSuchOverload),
    };
    if optional || chained {
        return Ok(into_optional(found));
    }
    found.ok_or_else(|| Error::new(format!("{missing}: {}", crate::library::standard::text(index).unwrap_or_default())))
}
