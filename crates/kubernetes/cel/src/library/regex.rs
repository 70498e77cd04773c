//! Functions with regular expressions.

use super::Function;
use super::cost::{Cost, ResultSize};
use super::pattern::Pattern;
use super::strings::substring_value;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{OpaqueKind, Text, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["(string).matches(string) -> bool"], Cost::Match, is_match),
    Function::new(&["matches(string, string) -> bool"], Cost::Match, is_match).with_default_estimate(),
    Function::new(&["(string).find(string) -> string"], Cost::Match, |arguments, budget| {
        with_pattern(arguments, budget, |text, pattern, _| {
            Ok(pattern.regex().find(text).map_or_else(|| "".into(), |found| substring_value(text, found.as_str())))
        })
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(
        &["(string).findAll(string) -> list(string)", "(string).findAll(string, int) -> list(string)"],
        Cost::Match,
        |arguments, budget| {
            let limit = match arguments.get(2) {
                Some(Value::Int(limit)) => usize::try_from(*limit).unwrap_or(usize::MAX),
                Some(_) => return Err(Error::NoSuchOverload),
                None => usize::MAX,
            };
            with_pattern(&arguments[..2], budget, |text, pattern, budget| {
                let found: Vec<_> = pattern.regex().find_iter(text).take(limit).collect();
                budget.charge(found.len() as u64 / 10)?;
                Ok(Value::list(found.into_iter().map(|found| substring_value(text, found.as_str())).collect()))
            })
        },
    )
    .with_size(ResultSize::Substrings),
];

fn is_match<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    with_pattern(arguments, budget, |text, pattern, _| Ok(pattern.regex().is_match(text).into()))
}

/// Calls `run` with the string argument and the compiled pattern.
fn with_pattern<'v>(
    arguments: &[Value<'v>],
    budget: &mut Budget,
    run: impl FnOnce(&Text<'v>, &Pattern, &mut Budget) -> Result<Value<'v>, Error>,
) -> Result<Value<'v>, Error> {
    match arguments {
        [Value::String(text), Value::Opaque(opaque)] => match &opaque.0 {
            OpaqueKind::Pattern(pattern) => run(text, &budget.copy_of(pattern), budget),
            _ => Err(Error::NoSuchOverload),
        },
        [Value::String(text), Value::String(pattern)] => {
            let pattern = budget.pattern(pattern)?;
            run(text, &pattern, budget)
        }
        _ => Err(Error::NoSuchOverload),
    }
}
