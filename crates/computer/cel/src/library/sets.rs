//! Lists as sets.

use super::Function;
use super::cost::Cost;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{List, Value, equal};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["sets.contains(list(A), list(A)) -> bool"], Cost::CrossCompare(1), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        contains(a, b, budget).map(Value::from)
    }),
    Function::new(&["sets.equivalent(list(A), list(A)) -> bool"], Cost::CrossCompare(2), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        Ok((contains(a, b, budget)? && contains(b, a, budget)?).into())
    }),
    Function::new(&["sets.intersects(list(A), list(A)) -> bool"], Cost::CrossCompare(1), |arguments, budget| {
        let (a, b) = operands(arguments)?;
        for item in b.iter() {
            if has(a, &item?, budget)? {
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

fn contains<'v>(list: &List<'v>, items: &List<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in items.iter() {
        if !has(list, &item?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has<'v>(list: &List<'v>, target: &Value<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in list.iter() {
        if equal(&item?, target, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}
