//! The `sets.*` functions, which treat lists as sets.

use super::Function;
use super::cost::Cost;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{List, Value, equal};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["sets.contains(list(A), list(A)) -> bool"], Cost::CrossCompare(1), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        contains_all(a, b, budget).map(Value::from)
    }),
    Function::new(&["sets.equivalent(list(A), list(A)) -> bool"], Cost::CrossCompare(2), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        Ok((contains_all(a, b, budget)? && contains_all(b, a, budget)?).into())
    }),
    Function::new(&["sets.intersects(list(A), list(A)) -> bool"], Cost::CrossCompare(1), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        for item in b.iter() {
            if contains_item(a, &item?, budget)? {
                return Ok(true.into());
            }
        }
        Ok(false.into())
    }),
];

fn operands<'a, 'v>(arguments: &'a [Value<'v>]) -> Result<(&'a List<'v>, &'a List<'v>), Error> {
    match arguments {
        [Value::List(a), Value::List(b)] => Ok((a, b)),
        _ => Err(Error::NoSuchOverload),
    }
}

fn contains_all<'v>(list: &List<'v>, items: &List<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in items.iter() {
        if !contains_item(list, &item?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn contains_item<'v>(list: &List<'v>, target: &Value<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in list.iter() {
        if equal(&item?, target, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}
