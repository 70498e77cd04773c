//! Overload resolution for function calls.

use super::select::dotted_name;
use super::{Checker, TypedExpr};
use crate::bounds::Bounds;
use crate::budget::Budget;
use crate::error::Error;
use crate::library::{Function, estimate, overloads, pattern::Pattern};
use crate::program::Node;
use crate::syntax::Expr;
use crate::types::{Substitution, Type, common_type};
use crate::value::{Opaque, OpaqueKind, Value};
use std::sync::Arc;

impl Checker<'_> {
    pub(super) fn check_call(
        &mut self,
        offset: usize,
        target: Option<&Expr>,
        function: &str,
        arguments: &[Expr],
    ) -> TypedExpr {
        // `math.greatest` is a function and not a method of `math`.
        let qualified_name = target.and_then(dotted_name).map(|prefix| format!("{prefix}.{function}"));
        let qualified_name = qualified_name.filter(|name| !self.is_local(name) && !overloads(name).is_empty());
        let is_method = target.is_some() && qualified_name.is_none();
        let target = target.filter(|_| is_method);
        let previously_allowed = self.allow_mixed_types;
        self.allow_mixed_types |= is_method && function == "format";
        let arguments = target.into_iter().chain(arguments).map(|argument| self.check(argument)).collect();
        self.allow_mixed_types = previously_allowed;
        let name = qualified_name.as_deref().unwrap_or(function);
        self.resolve_overload(offset, name.trim_start_matches('.'), is_method, arguments)
    }

    /// Resolves a call whose arguments have been checked.
    pub(super) fn resolve_overload(
        &mut self,
        offset: usize,
        name: &str,
        is_method: bool,
        mut arguments: Vec<TypedExpr>,
    ) -> TypedExpr {
        let overloads = overloads(name);
        if overloads.is_empty() {
            return self.report_undeclared(offset, name);
        }
        let mut functions: Vec<&'static Function> = Vec::new();
        let mut result: Option<(Bounds, Type)> = None;
        for overload in overloads {
            let signature = &overload.signature;
            if signature.is_method != is_method || signature.parameters.len() != arguments.len() {
                continue;
            }
            let mut substitution = Substitution::default();
            let mut pairs = signature.parameters.iter().zip(&arguments);
            if !pairs.all(|(parameter, argument)| substitution.is_assignable(parameter, &argument.type_)) {
                continue;
            }
            let function = overload.function;
            if !functions.iter().any(|previous| std::ptr::eq(*previous, function)) {
                functions.push(function);
            }
            let type_ = substitution.apply(&signature.result);
            let (cost, type_) = estimate(function.estimate, function.size, &arguments, type_);
            result = Some(match result {
                Some((previous_cost, previous)) => {
                    let size = previous.size.union(type_.size);
                    (
                        previous_cost.union(cost),
                        common_type(&previous, &type_).unwrap_or_else(|| Type::DYN.with_size(size)),
                    )
                }
                None => (cost, type_),
            });
        }
        let Some((cost, type_)) = result else {
            return self.report_no_overload(offset, name, is_method, &arguments);
        };
        self.check_literals(offset, name, &mut arguments);
        TypedExpr {
            type_,
            cost: arguments.iter().fold(cost, |cost, argument| cost.plus(argument.cost)),
            node: Node::Call { functions, arguments: arguments.into_iter().map(|argument| argument.node).collect() },
        }
    }

    /// Rejects invalid duration, timestamp and regex literals, and precompiles the small regexes.
    fn check_literals(&mut self, offset: usize, name: &str, arguments: &mut [TypedExpr]) {
        match (name, arguments) {
            ("matches" | "find" | "findAll", [_, pattern, ..]) => {
                let Node::Literal(Value::String(text)) = &pattern.node else { return };
                match Pattern::compile(text, &mut self.pattern_budget) {
                    // An evaluation compiles it again and pays for that, so that a program stays small.
                    Ok(compiled) if compiled.is_large() => {}
                    Ok(compiled) => {
                        let value = Value::Opaque(Opaque(OpaqueKind::Pattern(Arc::new(compiled))));
                        pattern.node = Node::Literal(value);
                    }
                    // The evaluation compiles the pattern instead, and pays for it.
                    Err(Error::CostLimit) if Pattern::is_valid(text) => {}
                    Err(_) => {
                        self.report(offset, format!("invalid {name} argument"));
                    }
                }
            }
            ("duration" | "timestamp", [TypedExpr { node: Node::Literal(value @ Value::String(_)), .. }]) => {
                let call = overloads(name).first().map(|overload| overload.function.call);
                let value = std::slice::from_ref(value);
                if call.is_some_and(|call| call(value, &mut Budget::default()).is_err()) {
                    self.report(offset, format!("invalid {name} argument"));
                }
            }
            _ => {}
        }
    }

    pub(super) fn report_no_overload(
        &mut self,
        offset: usize,
        name: &str,
        is_method: bool,
        arguments: &[TypedExpr],
    ) -> TypedExpr {
        let mut types = arguments.iter().map(|argument| argument.type_.to_string());
        let target = if is_method { types.next().map(|target| target + ".") } else { None };
        let types: Vec<String> = types.collect();
        let signature = format!("{}({})", target.unwrap_or_default(), types.join(", "));
        self.report(offset, format!("found no matching overload for '{name}' applied to '{signature}'"))
    }

    /// A placeholder for an expression whose error has already been reported.
    pub(super) fn error_placeholder() -> TypedExpr {
        TypedExpr { node: Node::Literal(Value::Null), type_: Type::DYN, cost: Bounds::ONE }
    }
}
