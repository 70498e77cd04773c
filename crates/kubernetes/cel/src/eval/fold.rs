//! Evaluates comprehension macros over lists and maps.

use super::{Evaluated, Evaluator};
use crate::error::Error;
use crate::library::{cost, sort_by_keys};
use crate::program::Comprehension;
use crate::syntax::Operation;
use crate::value::{Entries, Key, Map, Value};
use std::ops::ControlFlow;

/// The accumulated result. Each operation uses a subset of the fields.
#[derive(Default)]
struct Accumulator<'v> {
    /// Number of matches for `exists_one`; 1 if `all` or `exists` short-circuited.
    match_count: usize,
    /// The first error, which propagates only if no item short-circuits.
    error: Option<Error>,
    items: Vec<Value<'v>>,
    entries: Entries<'v>,
    /// Keys to sort by and their items.
    sort_entries: Vec<(Value<'v>, Value<'v>)>,
}

impl<'v> Evaluator<'_, 'v> {
    pub(super) fn eval_comprehension(&mut self, comprehension: &Comprehension) -> Evaluated<'v> {
        let range = self.evaluate(&comprehension.range)?;
        self.budget.charge(cost::comprehension_cost(comprehension.operation, comprehension.filter.is_some()).setup)?;
        let mut accumulator = Accumulator::default();
        match &range {
            Value::List(list) => {
                for (index, item) in (0..).zip(list.iter()) {
                    let item = item?;
                    let variables =
                        if comprehension.has_two_variables { (Value::Int(index), Some(item)) } else { (item, None) };
                    if self.eval_iteration(comprehension, variables, &mut accumulator)?.is_break() {
                        break;
                    }
                }
            }
            Value::Map(map) if comprehension.operation != Operation::Sort => {
                for (key, value) in map.entries() {
                    let value = if comprehension.has_two_variables { Some(value?) } else { None };
                    if self.eval_iteration(comprehension, (key.to_value(), value), &mut accumulator)?.is_break() {
                        break;
                    }
                }
            }
            _ => return Err(Error::NoSuchOverload),
        }
        self.finish(comprehension.operation, accumulator)
    }

    /// Evaluates one iteration with the loop variables in scope.
    fn eval_iteration(
        &mut self,
        comprehension: &Comprehension,
        variables: (Value<'v>, Option<Value<'v>>),
        accumulator: &mut Accumulator<'v>,
    ) -> Result<ControlFlow<()>, Error> {
        let overhead = cost::comprehension_cost(comprehension.operation, comprehension.filter.is_some());
        self.budget.charge(overhead.per_item)?;
        let first_variable = variables.0.clone();
        let outer_local_count = self.locals.len();
        self.locals.push(variables.0);
        self.locals.extend(variables.1);
        let value = self.eval_body(comprehension);
        self.locals.truncate(outer_local_count);

        let value = match (value, comprehension.operation) {
            (Ok(Some(value)), _) => value,
            // The item was filtered out.
            (Ok(None), _) => return Ok(ControlFlow::Continue(())),
            (Err(error), Operation::All | Operation::Exists) if error.is_absorbable() => {
                accumulator.error.get_or_insert(error);
                return Ok(ControlFlow::Continue(()));
            }
            (Err(error), _) => return Err(error),
        };
        let is_true = || value.as_bool().ok_or(Error::NoSuchOverload);
        match comprehension.operation {
            Operation::All | Operation::Exists => match value.as_bool() {
                Some(is_true) if is_true == (comprehension.operation == Operation::Exists) => {
                    accumulator.match_count += 1;
                    return Ok(ControlFlow::Break(()));
                }
                Some(_) => {}
                None => {
                    accumulator.error.get_or_insert(Error::NoSuchOverload);
                }
            },
            Operation::ExistsOne => accumulator.match_count += usize::from(is_true()?),
            Operation::Filter => {
                if is_true()? {
                    self.budget.charge(overhead.per_selected_item)?;
                    accumulator.items.push(first_variable);
                }
            }
            Operation::List => {
                self.budget.charge(overhead.per_selected_item)?;
                accumulator.items.push(value);
            }
            Operation::Values => {
                self.budget.charge(overhead.per_selected_item)?;
                accumulator.entries.insert(Key::from_value(&first_variable).ok_or(Error::NoSuchOverload)?, value);
            }
            Operation::Entries => {
                self.budget.charge(overhead.per_selected_item)?;
                let Value::Map(map) = &value else { return Err(Error::NoSuchOverload) };
                for (key, value) in map.entries() {
                    if accumulator.entries.contains_key(&key) {
                        let key = crate::library::standard::value_to_string(&key.to_value()).unwrap_or_default();
                        return Err(Error::new(format!("insert failed: key '{key}' already exists")));
                    }
                    self.budget.charge(1)?;
                    accumulator.entries.insert(key, value?);
                }
            }
            Operation::Sort => accumulator.sort_entries.push((value, first_variable)),
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The value of the body; None when the filter does not hold.
    fn eval_body(&mut self, comprehension: &Comprehension) -> Result<Option<Value<'v>>, Error> {
        if let Some(filter) = &comprehension.filter
            && !self.evaluate(filter)?.as_bool().ok_or(Error::NoSuchOverload)?
        {
            return Ok(None);
        }
        self.evaluate(&comprehension.body).map(Some)
    }

    fn finish(&mut self, operation: Operation, accumulator: Accumulator<'v>) -> Evaluated<'v> {
        Ok(match operation {
            Operation::All | Operation::Exists if accumulator.match_count == 0 && accumulator.error.is_some() => {
                return Err(accumulator.error.unwrap_or(Error::NoSuchOverload));
            }
            Operation::All => (accumulator.match_count == 0).into(),
            Operation::Exists => (accumulator.match_count > 0).into(),
            Operation::ExistsOne => (accumulator.match_count == 1).into(),
            Operation::Filter | Operation::List => Value::list(accumulator.items),
            Operation::Values | Operation::Entries => Value::Map(Map::new(accumulator.entries)),
            Operation::Sort => {
                let count = accumulator.sort_entries.len() as u64;
                self.budget.charge(count.saturating_mul(count).saturating_mul(2))?;
                sort_by_keys(accumulator.sort_entries)?
            }
        })
    }
}
