//! Expands macro calls such as `has`, `all` and `cel.bind`.

use super::parser::{Parsed, Parser, max_height};
use super::{Comprehension, Expr, Kind, Operation};

pub(super) enum Expanded {
    Macro(Kind),
    /// The root of an expansion into several nodes.
    Nodes(Expr),
    /// Not a macro; holds the original target and arguments.
    Call(Option<Expr>, Vec<Expr>),
}

/// Expands `target.function(arguments)` when it is a macro.
///
/// # Errors
///
/// Fails if an argument is not the identifier or field selection that the macro requires.
pub(super) fn expand(
    parser: &Parser<'_>,
    offset: usize,
    target: Option<Expr>,
    function: &str,
    mut arguments: Vec<Expr>,
) -> Parsed<Expanded> {
    let Some(target) = target else {
        if function != "has" || arguments.len() != 1 {
            return Ok(Expanded::Call(None, arguments));
        }
        return match arguments.pop().map(|argument| (argument.offset, argument.kind)) {
            Some((_, Kind::Select { operand, field, optional: false })) => {
                Ok(Expanded::Macro(Kind::Has { operand, field }))
            }
            other => Err(parser.issue(other.map_or(offset, |(offset, _)| offset), "invalid argument to has() macro")),
        };
    };
    let name = |argument: &Expr| match &argument.kind {
        Kind::Name(name) if !name.starts_with('.') => Ok(name.clone()),
        _ => Err(parser.issue(argument.offset, "argument must be a simple name")),
    };
    if function == "bind" && arguments.len() == 3 && matches!(&target.kind, Kind::Name(name) if name == "cel") {
        let name = name(&arguments[0])?;
        let (body, value) = (arguments.pop().map(Box::new), arguments.pop().map(Box::new));
        return Ok(match (value, body) {
            (Some(value), Some(body)) => Expanded::Macro(Kind::Bind { name, value, body }),
            _ => Expanded::Call(Some(target), arguments),
        });
    }
    if matches!(function, "optMap" | "optFlatMap") && arguments.len() == 2 {
        let name = name(&arguments[0])?;
        return match arguments.pop() {
            Some(body) => expand_opt_map(parser, offset, target, function, name, body).map(Expanded::Nodes),
            None => Ok(Expanded::Call(Some(target), arguments)),
        };
    }
    let Some((operation, variable_count, has_filter)) = comprehension_macro(function, arguments.len()) else {
        return Ok(Expanded::Call(Some(target), arguments));
    };
    let variables = arguments[..variable_count].iter().map(name).collect::<Result<Vec<_>, _>>()?;
    if let [first, second] = &variables[..]
        && first == second
    {
        return Err(parser.issue(arguments[1].offset, format!("duplicate variable name: {first}")));
    }
    let Some(body) = arguments.pop() else { return Ok(Expanded::Call(Some(target), arguments)) };
    let filter = if has_filter { arguments.pop() } else { None };
    Ok(Expanded::Macro(Kind::Comprehension(Box::new(Comprehension {
        operation,
        range: target,
        variables,
        filter,
        body,
    }))))
}

/// Expands `target.optMap(name, body)` to `target.hasValue() ? optional.of(cel.bind(name, target.value(), body)) :
/// optional.none()`. `optFlatMap` omits `optional.of`. The target is bound to a variable so that it is evaluated once.
fn expand_opt_map(
    parser: &Parser<'_>,
    offset: usize,
    target: Expr,
    function: &str,
    name: String,
    body: Expr,
) -> Parsed {
    // Cannot collide with a user's identifier.
    const TARGET: &str = "@target";
    let bind = |name: String, value: Expr, body: Expr| {
        let child_height = value.height.max(body.height);
        parser.node(offset, Kind::Bind { name, value: Box::new(value), body: Box::new(body) }, child_height)
    };
    let call = |target: Option<Expr>, function: &str, arguments: Vec<Expr>| {
        let child_height = max_height(&arguments).max(target.as_ref().map_or(0, |target| target.height));
        parser.node(
            offset,
            Kind::Call { target: target.map(Box::new), function: function.to_owned(), arguments },
            child_height,
        )
    };
    let call_on_target =
        |function: &str| call(Some(parser.node(offset, Kind::Name(TARGET.to_owned()), 0)?), function, Vec::new());
    let mut mapped = bind(name, call_on_target("value")?, body)?;
    if function == "optMap" {
        mapped = call(None, "optional.of", vec![mapped])?;
    }
    let parts = [call_on_target("hasValue")?, mapped, call(None, "optional.none", Vec::new())?];
    let child_height = max_height(&parts);
    let conditional = parser.node(offset, Kind::Conditional(Box::new(parts)), child_height)?;
    bind(TARGET.to_owned(), target, conditional)
}

/// Returns a macro's operation, its number of loop variables and whether it has a filter.
fn comprehension_macro(function: &str, argument_count: usize) -> Option<(Operation, usize, bool)> {
    Some(match (function, argument_count) {
        ("all", 2 | 3) => (Operation::All, argument_count - 1, false),
        ("exists", 2 | 3) => (Operation::Exists, argument_count - 1, false),
        ("exists_one" | "existsOne", 2 | 3) => (Operation::ExistsOne, argument_count - 1, false),
        ("filter", 2) => (Operation::Filter, 1, false),
        ("map", 2 | 3) => (Operation::List, 1, argument_count == 3),
        ("sortBy", 2) => (Operation::Sort, 1, false),
        ("transformList", 3 | 4) => (Operation::List, 2, argument_count == 4),
        ("transformMap", 3 | 4) => (Operation::Values, 2, argument_count == 4),
        ("transformMapEntry", 3 | 4) => (Operation::Entries, 2, argument_count == 4),
        _ => return None,
    })
}
