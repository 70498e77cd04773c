//! Overload resolution for function calls.

use super::select::dotted;
use super::{Checker, Typed};
use crate::bounds::Bounds;
use crate::budget::Budget;
use crate::library::{Function, estimate, overloads, pattern::Pattern};
use crate::program::Node;
use crate::syntax::Expr;
use crate::types::{Substitution, Type, join};
use crate::value::{Opaque, OpaqueKind, Value};
use std::sync::Arc;

impl Checker<'_> {
    pub(super) fn call(&mut self, at: usize, target: Option<&Expr>, function: &str, arguments: &[Expr]) -> Typed {
        // `math.greatest` is a function and not a method of `math`.
        let qualified = target.and_then(dotted).map(|prefix| format!("{prefix}.{function}"));
        let qualified = qualified.filter(|name| !self.is_local(name) && !overloads(name).is_empty());
        let method = target.is_some() && qualified.is_none();
        let target = target.filter(|_| method);
        let mixed = self.mixed;
        self.mixed |= method && function == "format";
        let arguments = target.into_iter().chain(arguments).map(|argument| self.check(argument)).collect();
        self.mixed = mixed;
        let name = qualified.as_deref().unwrap_or(function);
        self.apply(at, name.trim_start_matches('.'), method, arguments)
    }

    /// Resolves a call whose arguments have been checked.
    pub(super) fn apply(&mut self, at: usize, name: &str, method: bool, mut arguments: Vec<Typed>) -> Typed {
        let overloads = overloads(name);
        if overloads.is_empty() {
            return self.undeclared(at, name);
        }
        let mut functions: Vec<&'static Function> = Vec::new();
        let mut result: Option<(Bounds, Type)> = None;
        for overload in overloads {
            let signature = &overload.signature;
            if signature.method != method || signature.parameters.len() != arguments.len() {
                continue;
            }
            let mut substitution = Substitution::default();
            let mut pairs = signature.parameters.iter().zip(&arguments);
            if !pairs.all(|(parameter, argument)| substitution.fits(parameter, &argument.type_)) {
                continue;
            }
            let function = overload.function;
            if !functions.iter().any(|previous| std::ptr::eq(*previous, function)) {
                functions.push(function);
            }
            let type_ = substitution.apply(&signature.result);
            let (cost, type_) = estimate(function.cost, function.size, &arguments, type_);
            result = Some(match result {
                Some((previous_cost, previous)) => {
                    let size = previous.size.or(type_.size);
                    (previous_cost.or(cost), join(&previous, &type_).unwrap_or_else(|| Type::DYN.sized(size)))
                }
                None => (cost, type_),
            });
        }
        let Some((cost, type_)) = result else {
            return self.no_overload(at, name, method, &arguments);
        };
        self.check_literals(at, name, &mut arguments);
        Typed {
            type_,
            cost: arguments.iter().fold(cost, |cost, argument| cost.plus(argument.cost)),
            node: Node::Call { functions, arguments: arguments.into_iter().map(|argument| argument.node).collect() },
        }
    }

    /// Rejects invalid duration, timestamp and regex literals, and precompiles the regexes.
    fn check_literals(&mut self, at: usize, name: &str, arguments: &mut [Typed]) {
        match (name, arguments) {
            ("matches" | "find" | "findAll", [_, pattern, ..]) => {
                let Node::Literal(Value::String(text)) = &pattern.node else { return };
                match Pattern::new(text) {
                    Ok(compiled) => {
                        let value = Value::Opaque(Opaque(OpaqueKind::Pattern(Arc::new(compiled))));
                        pattern.node = Node::Literal(value);
                    }
                    Err(_) => {
                        self.issue(at, format!("invalid {name} argument"));
                    }
                }
            }
            ("duration" | "timestamp", [Typed { node: Node::Literal(value @ Value::String(_)), .. }]) => {
                let call = overloads(name).first().map(|overload| overload.function.call);
                let value = std::slice::from_ref(value);
                if call.is_some_and(|call| call(value, &mut Budget::default()).is_err()) {
                    self.issue(at, format!("invalid {name} argument"));
                }
            }
            _ => {}
        }
    }

    pub(super) fn no_overload(&mut self, at: usize, name: &str, method: bool, arguments: &[Typed]) -> Typed {
        let mut types = arguments.iter().map(|argument| argument.type_.to_string());
        let target = if method { types.next().map(|target| target + ".") } else { None };
        let types: Vec<String> = types.collect();
        let signature = format!("{}({})", target.unwrap_or_default(), types.join(", "));
        self.issue(at, format!("found no matching overload for '{name}' applied to '{signature}'"))
    }

    /// A placeholder for an expression whose error has already been reported.
    pub(super) fn unknown() -> Typed {
        Typed { node: Node::Literal(Value::Null), type_: Type::DYN, cost: Bounds::ONE }
    }
}
