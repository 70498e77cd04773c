//! The tree-walking interpreter.

mod fold;
#[cfg(test)]
mod tests;

use crate::budget::Budget;
use crate::error::Error;
use crate::library::{Function, cost};
use crate::program::{Element, Field, Node};
use crate::types::Fields;
use crate::value::{Entries, Key, Map, Object, Text, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum nesting of a value that an expression builds. Dropping a value recurses, and the parser's limit does not
/// bound its depth, because each macro or variable can wrap an earlier result again.
const MAX_VALUE_DEPTH: usize = 128;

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
    variable_names: &'a [String],
    variables: &'a dyn Variables<'v>,
    budget: &'a mut Budget,
    /// Cached variable values, by slot.
    globals: Vec<Option<Value<'v>>>,
    /// Variables of the enclosing macros, innermost last.
    locals: Vec<Value<'v>>,
}

impl<'a, 'v> Evaluator<'a, 'v> {
    pub(crate) fn new(variable_names: &'a [String], variables: &'a dyn Variables<'v>, budget: &'a mut Budget) -> Self {
        Self { variable_names, variables, budget, globals: vec![None; variable_names.len()], locals: Vec::new() }
    }

    /// Evaluates a node. The parser's nesting limit bounds the recursion.
    pub(crate) fn evaluate(&mut self, node: &Node) -> Evaluated<'v> {
        match node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Constant { value, cost } => {
                self.budget.charge(*cost)?;
                Ok(value.clone())
            }
            Node::Global(slot) => self.eval_global(*slot),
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
                index_into(&operand, &index, *optional)
            }
            Node::Call { functions, arguments } => limit_depth(self.eval_call(functions, arguments)),
            Node::And(terms) => self.eval_logical(terms, false),
            Node::Or(terms) => self.eval_logical(terms, true),
            Node::Conditional(parts) => {
                let [condition, if_true, if_false] = &**parts;
                let is_true = self.evaluate(condition)?.as_bool().ok_or(Error::NoSuchOverload)?;
                self.evaluate(if is_true { if_true } else { if_false })
            }
            Node::List(parts) => limit_depth(self.eval_list(parts)),
            Node::Map(parts) => limit_depth(self.eval_map(parts)),
            Node::Object { type_, fields } => limit_depth(self.eval_object(type_, fields)),
            Node::Bind { value, body } => {
                let value = self.evaluate(value)?;
                self.locals.push(value);
                let result = self.evaluate(body);
                self.locals.pop();
                result
            }
            Node::Comprehension(comprehension) => limit_depth(self.eval_comprehension(comprehension)),
        }
    }

    fn eval_global(&mut self, slot: usize) -> Evaluated<'v> {
        self.budget.charge(1)?;
        if let Some(Some(value)) = self.globals.get(slot) {
            return Ok(value.clone());
        }
        let name = self.variable_names.get(slot).map(String::as_str).unwrap_or_default();
        let value = self.variables.value_of(name, self.budget);
        let value = value.ok_or_else(|| Error::new(format!("no such attribute(s): {name}")))??;
        if let Some(cached) = self.globals.get_mut(slot) {
            *cached = Some(value.clone());
        }
        Ok(value)
    }

    fn eval_call(&mut self, functions: &[&'static Function], arguments: &[Node]) -> Evaluated<'v> {
        match arguments {
            [first] => {
                let arguments = [self.evaluate(first)?];
                self.dispatch(functions, &arguments)
            }
            [first, second] => {
                let first = self.evaluate(first)?;
                let is_lazy = functions.first().is_some_and(|function| function.lazy);
                let needs_second_argument = !(is_lazy && matches!(first, Value::Optional(Some(_))));
                let second = if needs_second_argument { self.evaluate(second)? } else { Value::Null };
                let arguments = [first, second];
                self.dispatch(functions, &arguments)
            }
            _ => {
                let arguments =
                    arguments.iter().map(|argument| self.evaluate(argument)).collect::<Result<Vec<_>, _>>()?;
                self.dispatch(functions, &arguments)
            }
        }
    }

    /// Calls the first overload that accepts the arguments. There are several candidates if an argument is `dyn`.
    fn dispatch(&mut self, functions: &[&'static Function], arguments: &[Value<'v>]) -> Evaluated<'v> {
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
    fn eval_logical(&mut self, terms: &[Node], short_circuit_on: bool) -> Evaluated<'v> {
        let mut error = None;
        for term in terms {
            match self.evaluate(term) {
                Ok(Value::Bool(value)) if value == short_circuit_on => return Ok(short_circuit_on.into()),
                Ok(Value::Bool(_)) => {}
                Ok(_) => error = error.or(Some(Error::NoSuchOverload)),
                Err(term_error) if term_error.is_absorbable() => error = error.or(Some(term_error)),
                Err(term_error) => return Err(term_error),
            }
        }
        error.map_or(Ok((!short_circuit_on).into()), Err)
    }

    fn eval_list(&mut self, parts: &[Element]) -> Evaluated<'v> {
        self.budget.charge(cost::LIST)?;
        let mut items = Vec::with_capacity(parts.len());
        for element in parts {
            items.extend(self.eval_element(element)?);
        }
        Ok(Value::list(items))
    }

    fn eval_map(&mut self, parts: &[(Node, Element)]) -> Evaluated<'v> {
        self.budget.charge(cost::MAP)?;
        let mut entries = Entries::new();
        for (key, element) in parts {
            let key = self.evaluate(key)?;
            let key = Key::from_value(&key).filter(|_| !matches!(key, Value::Double(_)));
            let key = key.ok_or_else(|| Error::new("unsupported key type"))?;
            if let Some(value) = self.eval_element(element)? {
                entries.insert(key, value);
            }
        }
        Ok(Value::Map(Map::new(entries)))
    }

    fn eval_object(&mut self, type_: &Arc<dyn Fields>, parts: &[(String, Element)]) -> Evaluated<'v> {
        self.budget.charge(cost::OBJECT)?;
        let mut fields = BTreeMap::new();
        for (name, element) in parts {
            if let Some(value) = self.eval_element(element)? {
                fields.insert(name.clone(), value);
            }
        }
        Ok(Value::Object(Object::new(type_.clone(), fields)))
    }

    /// Evaluates an element of a literal. Returns `None` for an absent optional element.
    fn eval_element(&mut self, element: &Element) -> Result<Option<Value<'v>>, Error> {
        match self.evaluate(&element.value)? {
            Value::Optional(value) if element.optional => Ok(value.map(|value| (*value).clone())),
            _ if element.optional => Err(Error::NoSuchOverload),
            value => Ok(Some(value)),
        }
    }
}

fn limit_depth(result: Evaluated<'_>) -> Evaluated<'_> {
    match result {
        Ok(value) if value.depth() > MAX_VALUE_DEPTH => Err(Error::new("value is nested too deeply")),
        result => result,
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

fn index_into<'v>(operand: &Value<'v>, index: &Value<'v>, optional: bool) -> Evaluated<'v> {
    let (inner, operand_is_optional) = match operand {
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => (&**inner, true),
        _ => (operand, false),
    };
    let key = Key::from_value(index);
    let (found, missing_message) = match inner {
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
    if optional || operand_is_optional {
        return Ok(into_optional(found));
    }
    found.ok_or_else(|| {
        Error::new(format!(
            "{missing_message}: {}",
            crate::library::standard::value_to_string(index).unwrap_or_default()
        ))
    })
}
