//! The `matchConditions` of admission webhooks and policies.

use super::compiler::{Activation, Compiler, Expression, Failure, Purpose};
use cel::{Budget, Type};
use serde_json::Value;

/// The cost budget that all conditions of one webhook or policy share.
const COST_BUDGET: u64 = 2_500_000;

/// Compiled match conditions.
#[derive(Debug, Default)]
pub(crate) struct Conditions(Vec<Expression>);

impl Conditions {
    pub(crate) fn compile(compiler: &Compiler, conditions: &Value) -> Self {
        let conditions = conditions.as_array().into_iter().flatten();
        let compile = |condition: &Value| {
            compiler.compile(Purpose::General, condition["expression"].as_str().unwrap_or_default(), &[Type::BOOL])
        };
        Self(conditions.map(compile).collect())
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.iter()
    }

    /// Whether all conditions are true. A false condition takes precedence over errors in the others.
    ///
    /// # Errors
    /// The evaluation errors, formatted as in kube-apiserver.
    pub(crate) fn matches(&self, activation: &mut Activation<'_, '_>) -> Result<bool, String> {
        let mut budget = Budget::new(COST_BUDGET);
        let mut errors: Vec<String> = Vec::new();
        for condition in &self.0 {
            match activation.evaluate(condition, &mut budget) {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(Failure::Budget) => return Err(Failure::Budget.to_string()),
                Err(error) => {
                    let error = error.to_string();
                    if !errors.contains(&error) {
                        errors.push(error);
                    }
                }
            }
        }
        match &errors[..] {
            [] => Ok(true),
            [error] => Err(error.clone()),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }
}
