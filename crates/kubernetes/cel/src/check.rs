//! The type checker: resolves names, infers types and estimates cost.

mod call;
mod constructors;
mod fold;
mod select;
#[cfg(test)]
mod tests;

use crate::bounds::Bounds;
use crate::budget::Budget;
use crate::environment::Environment;
use crate::issue::Issue;
use crate::library::pattern::Pattern;
use crate::program::{Node, Program};
use crate::syntax::{Expr, Kind, Literal};
use crate::types::{Opaque, Type, common_type};
use crate::value::{Text, Value};

/// Maximum issues reported per expression.
const MAX_ISSUES: usize = 20;
/// Maximum nesting of a type. The parser's limit does not bound it, because each macro can wrap the type of its
/// variable again. It leaves room for the deepest schema inside the deepest literal.
const MAX_TYPE_DEPTH: usize = 256;
/// The variable of a validation rule that holds the validated value.
const ROOT_VARIABLE: &str = "self";

/// Standard type names that can be used as values.
const STANDARD_TYPE_NAMES: [&str; 13] = [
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
pub(crate) struct TypedExpr {
    pub(crate) node: Node,
    pub(crate) type_: Type,
    pub(crate) cost: Bounds,
}

impl TypedExpr {
    /// Returns the value of a non-negative integer literal.
    pub(crate) fn as_u64_literal(&self) -> Option<u64> {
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
    let mut checker = Checker {
        environment,
        source,
        issues: Vec::new(),
        locals: Vec::new(),
        variables: Vec::new(),
        allow_mixed_types: false,
        pattern_budget: Pattern::literal_budget(source),
    };
    let TypedExpr { node, type_, cost } = checker.check(expr);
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
    allow_mixed_types: bool,
    /// Limits the time and memory for compiling literal regular expressions.
    pattern_budget: Budget,
}

impl Checker<'_> {
    fn check(&mut self, expr: &Expr) -> TypedExpr {
        let mut checked = self.check_kind(expr);
        if checked.type_.depth() > MAX_TYPE_DEPTH {
            return self.report(expr.offset, format!("type is nested more than {MAX_TYPE_DEPTH} levels deep"));
        }
        let has_path = matches!(
            expr.kind,
            Kind::Name(_) | Kind::Select { optional: false, .. } | Kind::Index { optional: false, .. }
        );
        if !has_path && let Some(root) = self.environment.type_of(ROOT_VARIABLE) {
            checked.type_ = checked.type_.with_elements_capped_by(root);
        }
        checked
    }

    fn check_kind(&mut self, expr: &Expr) -> TypedExpr {
        match &expr.kind {
            Kind::Literal(value) => check_literal(value),
            Kind::Name(name) => self.check_name(expr.offset, name),
            Kind::Select { operand, field, optional } => self.check_select(expr, operand, field, *optional),
            Kind::Has { operand, field } => self.check_has(expr.offset, operand, field),
            Kind::Index { operand, index, optional } => self.check_index(expr.offset, operand, index, *optional),
            Kind::Call { target, function, arguments } => {
                self.check_call(expr.offset, target.as_deref(), function, arguments)
            }
            Kind::Operator { function, arguments } => {
                let arguments = arguments.iter().map(|argument| self.check(argument)).collect();
                self.resolve_overload(expr.offset, function, false, arguments)
            }
            Kind::And(terms) => self.check_logical(expr.offset, "_&&_", Node::And, terms),
            Kind::Or(terms) => self.check_logical(expr.offset, "_||_", Node::Or, terms),
            Kind::Conditional(parts) => self.check_conditional(expr.offset, parts),
            Kind::List(items) => self.check_list(items),
            Kind::Map(entries) => self.check_map(entries),
            Kind::Message { name, fields } => self.check_object(expr.offset, name, fields),
            Kind::Bind { name, value, body } => {
                let value = self.check(value);
                self.locals.push((name.clone(), value.type_));
                let body = self.check(body);
                self.locals.pop();
                TypedExpr {
                    node: Node::Bind { value: Box::new(value.node), body: Box::new(body.node) },
                    type_: body.type_,
                    cost: value.cost.plus(body.cost),
                }
            }
            Kind::Comprehension(fold) => self.check_comprehension(expr.offset, fold),
        }
    }

    /// The type of an item or a field of a dynamic value, with the size that an element of any computed value gets.
    fn dynamic_element(&self) -> Type {
        self.environment.type_of(ROOT_VARIABLE).map_or(Type::DYN, |root| Type::DYN.at_most(root.size.max))
    }

    /// Records an issue and returns a `dyn` placeholder to avoid cascading errors.
    fn report(&mut self, offset: usize, message: String) -> TypedExpr {
        if self.issues.len() < MAX_ISSUES {
            self.issues.push(Issue::new(self.source, offset, message));
        }
        TypedExpr { node: Node::Literal(Value::Null), type_: Type::DYN, cost: Bounds::ONE }
    }

    fn report_undeclared(&mut self, offset: usize, name: &str) -> TypedExpr {
        self.report(offset, format!("undeclared reference to '{}' (in container '')", name.trim_start_matches('.')))
    }

    fn check_name(&mut self, offset: usize, name: &str) -> TypedExpr {
        match self.resolve(name) {
            Some(found) => found,
            None => self.report_undeclared(offset, name),
        }
    }

    /// Resolves a possibly dotted name to a variable or a type.
    fn resolve(&mut self, name: &str) -> Option<TypedExpr> {
        if let Some(slot) = self.locals.iter().rposition(|(local, _)| local == name) {
            let type_ = self.locals[slot].1.clone();
            return Some(TypedExpr { node: Node::Local(slot), type_, cost: Bounds::ONE });
        }
        let name = name.strip_prefix('.').unwrap_or(name);
        if let Some(type_) = self.environment.type_of(name) {
            let existing = self.variables.iter().position(|variable| variable == name);
            let slot = existing.unwrap_or_else(|| {
                self.variables.push(name.to_owned());
                self.variables.len() - 1
            });
            return Some(TypedExpr { node: Node::Global(slot), type_: type_.clone(), cost: Bounds::ONE });
        }
        let opaque = OPAQUE_TYPES.iter().map(|opaque| opaque.name());
        let type_ = STANDARD_TYPE_NAMES.into_iter().chain(opaque).find(|type_| *type_ == name)?;
        let node = Node::Literal(Value::Type(Text::Borrowed(type_)));
        Some(TypedExpr { node, type_: Type::TYPE, cost: Bounds::ONE })
    }

    fn check_logical(&mut self, offset: usize, name: &str, node: fn(Vec<Node>) -> Node, terms: &[Expr]) -> TypedExpr {
        let mut terms: Vec<TypedExpr> = terms.iter().map(|term| self.check(term)).collect();
        if let Some(invalid) = terms.iter().position(|term| common_type(&term.type_, &Type::BOOL).is_none()) {
            // Report two operands, since the operator is binary.
            terms.swap(invalid.min(1), invalid);
            return self.report_no_overload(offset, name, false, &terms[..2]);
        }
        // With short-circuiting, only the first term is certain to run.
        let min_cost = terms.first().map_or(0, |term| term.cost.min);
        let cost = terms.iter().fold(Bounds::exactly(0), |cost, term| cost.plus(term.cost));
        TypedExpr {
            node: node(terms.into_iter().map(|term| term.node).collect()),
            type_: Type::BOOL,
            cost: Bounds { min: min_cost, ..cost },
        }
    }

    fn check_conditional(&mut self, offset: usize, parts: &[Expr; 3]) -> TypedExpr {
        let [condition, if_true, if_false] = parts.each_ref().map(|part| self.check(part));
        let result_type =
            common_type(&condition.type_, &Type::BOOL).and_then(|_| common_type(&if_true.type_, &if_false.type_));
        let Some(type_) = result_type else {
            return self.report_no_overload(offset, "_?_:_", false, &[condition, if_true, if_false]);
        };
        TypedExpr {
            type_,
            cost: condition.cost.plus(if_true.cost.union(if_false.cost)),
            node: Node::Conditional(Box::new([condition.node, if_true.node, if_false.node])),
        }
    }
}

fn check_literal(literal: &Literal) -> TypedExpr {
    let sized = |type_: Type, size: usize| type_.with_size(Bounds::exactly(size as u64));
    let (value, type_) = match literal {
        Literal::Null => (Value::Null, Type::NULL),
        Literal::Bool(value) => (Value::Bool(*value), Type::BOOL),
        Literal::Int(value) => (Value::Int(*value), Type::INT),
        Literal::Uint(value) => (Value::Uint(*value), Type::UINT),
        Literal::Double(value) => (Value::Double(*value), Type::DOUBLE),
        Literal::String(text) => (Value::String(Text::from(text.as_str())), sized(Type::STRING, text.chars().count())),
        Literal::Bytes(bytes) => (Value::Bytes(bytes.as_slice().into()), sized(Type::BYTES, bytes.len())),
    };
    TypedExpr { node: Node::Literal(value), type_, cost: Bounds::exactly(0) }
}
