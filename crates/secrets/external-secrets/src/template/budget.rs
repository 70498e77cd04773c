//! The limit on the work of the templates of one refresh.

use gotmpl::{TemplateError, Value};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The budget, in units of about one byte that is read or written.
const MAX_COST: usize = 32 << 20;
/// The cost of a value, apart from its text.
pub(super) const VALUE_COST: usize = 32;
/// Maximum nesting of lists and maps.
const MAX_VALUE_DEPTH: usize = 32;

#[derive(Default)]
pub(super) struct Budget {
    spent: AtomicUsize,
    /// The last error from this crate. Unlike the template library's errors, it is known to contain no secret.
    error: Mutex<Option<String>>,
}

impl Budget {
    /// Records a message that may be shown to users, and returns the error that stops the template.
    pub(super) fn fail(&self, message: impl Into<String>) -> TemplateError {
        let message = message.into();
        *self.error.lock() = Some(message.clone());
        TemplateError::Exec(message)
    }

    pub(super) fn take_error(&self) -> Option<String> {
        self.error.lock().take()
    }

    /// Fails unless `cost` is available, without spending it.
    pub(super) fn require(&self, cost: usize) -> Result<(), TemplateError> {
        if self.spent.load(Ordering::Relaxed).saturating_add(cost) > MAX_COST {
            return Err(self.fail("the templates exceed the limit on the data that they process"));
        }
        Ok(())
    }

    pub(super) fn charge(&self, cost: usize) -> Result<(), TemplateError> {
        self.require(cost)?;
        self.spent.fetch_add(cost, Ordering::Relaxed);
        Ok(())
    }

    /// Charges for the size of a value, and returns the cost. Shared parts count each time that they occur.
    pub(super) fn charge_value(&self, value: &Value) -> Result<usize, TemplateError> {
        self.charge_nested(value, 0)
    }

    fn charge_nested(&self, value: &Value, depth: usize) -> Result<usize, TemplateError> {
        if depth > MAX_VALUE_DEPTH {
            return Err(self.fail(format!("a value is nested more than {MAX_VALUE_DEPTH} levels deep")));
        }
        let mut cost = VALUE_COST + value.as_str().map_or(0, str::len);
        self.charge(cost)?;
        match value {
            Value::List(items) => {
                for item in items.iter() {
                    cost += self.charge_nested(item, depth + 1)?;
                }
            }
            Value::Map(fields) => {
                for (name, field) in fields.iter() {
                    self.charge(name.len())?;
                    cost += name.len() + self.charge_nested(field, depth + 1)?;
                }
            }
            _ => {}
        }
        Ok(cost)
    }
}
