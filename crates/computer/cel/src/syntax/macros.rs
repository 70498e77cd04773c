//! Expands macro calls such as `has`, `all` and `cel.bind`.

use super::parser::{Parsed, Parser, height};
use super::{Expr, Fold, Kind, Operation};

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
    at: usize,
    target: Option<Expr>,
    function: &str,
    mut arguments: Vec<Expr>,
) -> Parsed<Expanded> {
    let Some(target) = target else {
        if function != "has" || arguments.len() != 1 {
            return Ok(Expanded::Call(None, arguments));
        }
        return match arguments.pop().map(|argument| (argument.at, argument.kind)) {
            Some((_, Kind::Select { operand, field, optional: false })) => {
                Ok(Expanded::Macro(Kind::Has { operand, field }))
            }
            other => Err(parser.issue(other.map_or(at, |(at, _)| at), "invalid argument to has() macro")),
        };
    };
    let name = |argument: &Expr| match &argument.kind {
        Kind::Name(name) if !name.starts_with('.') => Ok(name.clone()),
        _ => Err(parser.issue(argument.at, "argument must be a simple name")),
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
            Some(body) => optional(parser, at, target, function, name, body).map(Expanded::Nodes),
            None => Ok(Expanded::Call(Some(target), arguments)),
        };
    }
    let Some((operation, names, filtered)) = operation(function, arguments.len()) else {
        return Ok(Expanded::Call(Some(target), arguments));
    };
    let variables = arguments[..names].iter().map(name).collect::<Result<Vec<_>, _>>()?;
    if let [first, second] = &variables[..]
        && first == second
    {
        return Err(parser.issue(arguments[1].at, format!("duplicate variable name: {first}")));
    }
    let Some(body) = arguments.pop() else { return Ok(Expanded::Call(Some(target), arguments)) };
    let filter = if filtered { arguments.pop() } else { None };
    Ok(Expanded::Macro(Kind::Fold(Box::new(Fold { operation, range: target, variables, filter, body }))))
}

/// Expands `target.optMap(name, body)` to `target.hasValue() ? optional.of(cel.bind(name, target.value(), body)) :
/// optional.none()`. `optFlatMap` omits `optional.of`. The target is bound to a variable so that it is evaluated once.
fn optional(parser: &Parser<'_>, at: usize, target: Expr, function: &str, name: String, body: Expr) -> Parsed {
    // Cannot collide with a user's identifier.
    const TARGET: &str = "@target";
    let bind = |name: String, value: Expr, body: Expr| {
        let child_height = value.height.max(body.height);
        parser.node(at, Kind::Bind { name, value: Box::new(value), body: Box::new(body) }, child_height)
    };
    let call = |target: Option<Expr>, function: &str, arguments: Vec<Expr>| {
        let child_height = height(&arguments).max(target.as_ref().map_or(0, |target| target.height));
        parser.node(
            at,
            Kind::Call { target: target.map(Box::new), function: function.to_owned(), arguments },
            child_height,
        )
    };
    let call_on_target =
        |function: &str| call(Some(parser.node(at, Kind::Name(TARGET.to_owned()), 0)?), function, Vec::new());
    let mut mapped = bind(name, call_on_target("value")?, body)?;
    if function == "optMap" {
        mapped = call(None, "optional.of", vec![mapped])?;
    }
    let parts = [call_on_target("hasValue")?, mapped, call(None, "optional.none", Vec::new())?];
    let child_height = height(&parts);
    let chosen = parser.node(at, Kind::Conditional(Box::new(parts)), child_height)?;
    bind(TARGET.to_owned(), target, chosen)
}

/// Returns a macro's operation, its number of loop variables and whether it has a filter.
fn operation(function: &str, arguments: usize) -> Option<(Operation, usize, bool)> {
    Some(match (function, arguments) {
        ("all", 2 | 3) => (Operation::All, arguments - 1, false),
        ("exists", 2 | 3) => (Operation::Exists, arguments - 1, false),
        ("exists_one" | "existsOne", 2 | 3) => (Operation::ExistsOne, arguments - 1, false),
        ("filter", 2) => (Operation::Filter, 1, false),
        ("map", 2 | 3) => (Operation::List, 1, arguments == 3),
        ("sortBy", 2) => (Operation::Sort, 1, false),
        ("transformList", 3 | 4) => (Operation::List, 2, arguments == 4),
        ("transformMap", 3 | 4) => (Operation::Values, 2, arguments == 4),
        ("transformMapEntry", 3 | 4) => (Operation::Entries, 2, arguments == 4),
        _ => return None,
    })
}
