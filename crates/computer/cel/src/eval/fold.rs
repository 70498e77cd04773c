//! Evaluates comprehension macros over lists and maps.

use super::{Evaluated, Evaluator};
use crate::error::Error;
use crate::library::{cost, sort_by_keys};
use crate::program::Fold;
use crate::syntax::Operation;
use crate::value::{Entries, Key, Map, Value};
use std::ops::ControlFlow;

/// The accumulated result. Each operation uses a subset of the fields.
#[derive(Default)]
struct Accumulator<'v> {
    /// Number of matches for `exists_one`; 1 if `all` or `exists` short-circuited.
    matches: usize,
    /// The first error, which propagates only if no item short-circuits.
    error: Option<Error>,
    items: Vec<Value<'v>>,
    entries: Entries<'v>,
    /// Keys to sort by and their items.
    sorted: Vec<(Value<'v>, Value<'v>)>,
}

impl<'v> Evaluator<'_, 'v> {
    pub(super) fn fold(&mut self, fold: &Fold) -> Evaluated<'v> {
        let range = self.evaluate(&fold.range)?;
        self.budget.charge(cost::fold(fold.operation, fold.filter.is_some()).once)?;
        let mut accumulator = Accumulator::default();
        match &range {
            Value::List(list) => {
                for (index, item) in (0..).zip(list.iter()) {
                    let item = item?;
                    let variables = if fold.pairs { (Value::Int(index), Some(item)) } else { (item, None) };
                    if self.item(fold, variables, &mut accumulator)?.is_break() {
                        break;
                    }
                }
            }
            Value::Map(map) if fold.operation != Operation::Sort => {
                for (key, value) in map.entries() {
                    let value = if fold.pairs { Some(value?) } else { None };
                    if self.item(fold, (key.value(), value), &mut accumulator)?.is_break() {
                        break;
                    }
                }
            }
            _ => return Err(Error::NoSuchOverload),
        }
        self.finish(fold.operation, accumulator)
    }

    /// Evaluates one iteration with the loop variables in scope.
    fn item(
        &mut self,
        fold: &Fold,
        variables: (Value<'v>, Option<Value<'v>>),
        accumulator: &mut Accumulator<'v>,
    ) -> Result<ControlFlow<()>, Error> {
        let units = cost::fold(fold.operation, fold.filter.is_some());
        self.budget.charge(units.item)?;
        let first = variables.0.clone();
        let outer = self.locals.len();
        self.locals.push(variables.0);
        self.locals.extend(variables.1);
        let value = self.body(fold);
        self.locals.truncate(outer);

        let value = match (value, fold.operation) {
            (Ok(Some(value)), _) => value,
            // The item was filtered out.
            (Ok(None), _) => return Ok(ControlFlow::Continue(())),
            (Err(error), Operation::All | Operation::Exists) if error.is_absorbable() => {
                accumulator.error.get_or_insert(error);
                return Ok(ControlFlow::Continue(()));
            }
            (Err(error), _) => return Err(error),
        };
        let holds = || value.as_bool().ok_or(Error::NoSuchOverload);
        match fold.operation {
            Operation::All | Operation::Exists => match value.as_bool() {
                Some(holds) if holds == (fold.operation == Operation::Exists) => {
                    accumulator.matches += 1;
                    return Ok(ControlFlow::Break(()));
                }
                Some(_) => {}
                None => {
                    accumulator.error.get_or_insert(Error::NoSuchOverload);
                }
            },
            Operation::ExistsOne => accumulator.matches += usize::from(holds()?),
            Operation::Filter => {
                if holds()? {
                    self.budget.charge(units.kept)?;
                    accumulator.items.push(first);
                }
            }
            Operation::List => {
                self.budget.charge(units.kept)?;
                accumulator.items.push(value);
            }
            Operation::Values => {
                self.budget.charge(units.kept)?;
                accumulator.entries.insert(Key::of(&first).ok_or(Error::NoSuchOverload)?, value);
            }
            Operation::Entries => {
                self.budget.charge(units.kept)?;
                let Value::Map(map) = &value else { return Err(Error::NoSuchOverload) };
                for (key, value) in map.entries() {
                    if accumulator.entries.contains_key(&key) {
                        let key = crate::library::standard::text(&key.value()).unwrap_or_default();
                        return Err(Error::new(format!("insert failed: key '{key}' already exists")));
                    }
                    self.budget.charge(1)?;
                    accumulator.entries.insert(key, value?);
                }
            }
            Operation::Sort => accumulator.sorted.push((value, first)),
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The value of the body; None when the filter does not hold.
    fn body(&mut self, fold: &Fold) -> Result<Option<Value<'v>>, Error> {
        if let Some(filter) = &fold.filter
            && !self.evaluate(filter)?.as_bool().ok_or(Error::NoSuchOverload)?
        {
            return Ok(None);
        }
        self.evaluate(&fold.body).map(Some)
    }

    fn finish(&mut self, operation: Operation, accumulator: Accumulator<'v>) -> Evaluated<'v> {
        Ok(match operation {
            Operation::All | Operation::Exists if accumulator.matches == 0 && accumulator.error.is_some() => {
                return Err(accumulator.error.unwrap_or(Error::NoSuchOverload));
            }
            Operation::All => (accumulator.matches == 0).into(),
            Operation::Exists => (accumulator.matches > 0).into(),
            Operation::ExistsOne => (accumulator.matches == 1).into(),
            Operation::Filter | Operation::List => Value::list(accumulator.items),
            Operation::Values | Operation::Entries => Value::Map(Map::new(accumulator.entries)),
            Operation::Sort => {
                let count = accumulator.sorted.len() as u64;
                self.budget.charge(count.saturating_mul(count).saturating_mul(2))?;
                sort_by_keys(accumulator.sorted)?
            }
        })
    }
}
