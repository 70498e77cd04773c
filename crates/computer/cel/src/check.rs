//! The type checker: resolves names, infers types and estimates cost.

mod call;
mod constructors;
mod fold;
mod select;
#[cfg(test)]
mod tests;

use crate::bounds::Bounds;
use crate::environment::Environment;
use crate::issue::Issue;
use crate::program::{Node, Program};
use crate::syntax::{Expr, Kind, Literal};
use crate::types::{Opaque, Type, join};
use crate::value::{Text, Value};

/// Maximum issues reported per expression.
const MAX_ISSUES: usize = 20;

/// Standard type names that can be used as values.
const TYPES: [&str; 13] = [
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
];
const OPAQUE_TYPES: [Opaque; 6] =
    [Opaque::Url, Opaque::Quantity, Opaque::Ip, Opaque::Cidr, Opaque::Semver, Opaque::Format];

/// A checked expression.
#[derive(Debug)]
pub(crate) struct Typed {
    pub(crate) node: Node,
    pub(crate) type_: Type,
    pub(crate) cost: Bounds,
}

impl Typed {
    /// Returns the value of a non-negative integer literal.
    pub(crate) fn count(&self) -> Option<u64> {
        match &self.node {
            Node::Literal(Value::Int(value)) => u64::try_from(*value).ok(),
            _ => None,
        }
    }
}

/// Checks a parsed expression.
///
/// # Errors
///
/// Returns all type errors, up to `MAX_ISSUES`.
pub(crate) fn check(environment: &Environment, source: &str, expr: &Expr) -> Result<Program, Vec<Issue>> {
    let mut checker =
        Checker { environment, source, issues: Vec::new(), locals: Vec::new(), variables: Vec::new(), mixed: false };
    let Typed { node, type_, cost } = checker.check(expr);
    if !checker.issues.is_empty() {
        return Err(checker.issues);
    }
    Ok(Program { node, variables: checker.variables, output: type_, cost })
}

struct Checker<'a> {
    environment: &'a Environment,
    source: &'a str,
    issues: Vec<Issue>,
    /// Variables of the enclosing macros, innermost last.
    locals: Vec<(String, Type)>,
    /// The environment variables that the expression references.
    variables: Vec<String>,
    /// Whether heterogeneous list and map literals are allowed, as in the arguments of `format`.
    mixed: bool,
}

impl Checker<'_> {
    fn check(&mut self, expr: &Expr) -> Typed {
        match &expr.kind {
            Kind::Literal(value) => literal(value),
            Kind::Name(name) => self.name(expr.at, name),
            Kind::Select { operand, field, optional } => self.select(expr, operand, field, *optional),
            Kind::Has { operand, field } => self.has(expr.at, operand, field),
            Kind::Index { operand, index, optional } => self.index(expr.at, operand, index, *optional),
            Kind::Call { target, function, arguments } => self.call(expr.at, target.as_deref(), function, arguments),
            Kind::Operator { function, arguments } => {
                let arguments = arguments.iter().map(|argument| self.check(argument)).collect();
                self.apply(expr.at, function, false, arguments)
            }
            Kind::And(terms) => self.logical(expr.at, "_&&_", Node::And, terms),
            Kind::Or(terms) => self.logical(expr.at, "_||_", Node::Or, terms),
            Kind::Conditional(parts) => self.conditional(expr.at, parts),
            Kind::List(items) => self.list(items),
            Kind::Map(entries) => self.map(entries),
            Kind::Message { name, fields } => self.object(expr.at, name, fields),
            Kind::Bind { name, value, body } => {
                let value = self.check(value);
                self.locals.push((name.clone(), value.type_));
                let body = self.check(body);
                self.locals.pop();
                Typed {
                    node: Node::Bind { value: Box::new(value.node), body: Box::new(body.node) },
                    type_: body.type_,
                    cost: value.cost.plus(body.cost),
                }
            }
            Kind::Fold(fold) => self.fold(expr.at, fold),
        }
    }

    /// Records an issue and returns a `dyn` placeholder to avoid cascading errors.
    fn issue(&mut self, at: usize, message: String) -> Typed {
        if self.issues.len() < MAX_ISSUES {
            self.issues.push(Issue::new(self.source, at, message));
        }
        Typed { node: Node::Literal(Value::Null), type_: Type::DYN, cost: Bounds::ONE }
    }

    fn undeclared(&mut self, at: usize, name: &str) -> Typed {
        self.issue(at, format!("undeclared reference to '{}' (in container '')", name.trim_start_matches('.')))
    }

    fn name(&mut self, at: usize, name: &str) -> Typed {
        match self.resolve(name) {
            Some(found) => found,
            None => self.undeclared(at, name),
        }
    }

    /// Resolves a possibly dotted name to a variable or a type.
    fn resolve(&mut self, name: &str) -> Option<Typed> {
        if let Some(slot) = self.locals.iter().rposition(|(local, _)| local == name) {
            let type_ = self.locals[slot].1.clone();
            return Some(Typed { node: Node::Local(slot), type_, cost: Bounds::ONE });
        }
        let name = name.strip_prefix('.').unwrap_or(name);
        if let Some(type_) = self.environment.type_of(name) {
            let existing = self.variables.iter().position(|variable| variable == name);
            let slot = existing.unwrap_or_else(|| {
                self.variables.push(name.to_owned());
                self.variables.len() - 1
            });
            return Some(Typed { node: Node::Global(slot), type_: type_.clone(), cost: Bounds::ONE });
        }
        let opaque = OPAQUE_TYPES.iter().map(|opaque| opaque.name());
        let type_ = TYPES.into_iter().chain(opaque).find(|type_| *type_ == name)?;
        let node = Node::Literal(Value::Type(Text::Borrowed(type_)));
        Some(Typed { node, type_: Type::TYPE, cost: Bounds::ONE })
    }

    fn logical(&mut self, at: usize, name: &str, node: fn(Vec<Node>) -> Node, terms: &[Expr]) -> Typed {
        let mut terms: Vec<Typed> = terms.iter().map(|term| self.check(term)).collect();
        if let Some(invalid) = terms.iter().position(|term| join(&term.type_, &Type::BOOL).is_none()) {
            // Report two operands, since the operator is binary.
            terms.swap(invalid.min(1), invalid);
            return self.no_overload(at, name, false, &terms[..2]);
        }
        // With short-circuiting, only the first term is certain to run.
        let min_cost = terms.first().map_or(0, |term| term.cost.min);
        let cost = terms.iter().fold(Bounds::exactly(0), |cost, term| cost.plus(term.cost));
        Typed {
            node: node(terms.into_iter().map(|term| term.node).collect()),
            type_: Type::BOOL,
            cost: Bounds { min: min_cost, ..cost },
        }
    }

    fn conditional(&mut self, at: usize, parts: &[Expr; 3]) -> Typed {
        let [condition, yes, no] = parts.each_ref().map(|part| self.check(part));
        let fits = join(&condition.type_, &Type::BOOL).and_then(|_| join(&yes.type_, &no.type_));
        let Some(type_) = fits else {
            return self.no_overload(at, "_?_:_", false, &[condition, yes, no]);
        };
        Typed {
            type_,
            cost: condition.cost.plus(yes.cost.or(no.cost)),
            node: Node::Conditional(Box::new([condition.node, yes.node, no.node])),
        }
    }
}

fn literal(literal: &Literal) -> Typed {
    let sized = |type_: Type, size: usize| type_.sized(Bounds::exactly(size as u64));
    let (value, type_) = match literal {
        Literal::Null => (Value::Null, Type::NULL),
        Literal::Bool(value) => (Value::Bool(*value), Type::BOOL),
        Literal::Int(value) => (Value::Int(*value), Type::INT),
        Literal::Uint(value) => (Value::Uint(*value), Type::UINT),
        Literal::Double(value) => (Value::Double(*value), Type::DOUBLE),
        Literal::String(text) => (Value::String(Text::from(text.as_str())), sized(Type::STRING, text.len())),
        Literal::Bytes(bytes) => (Value::Bytes(bytes.as_slice().into()), sized(Type::BYTES, bytes.len())),
    };
    Typed { node: Node::Literal(value), type_, cost: Bounds::exactly(0) }
}
