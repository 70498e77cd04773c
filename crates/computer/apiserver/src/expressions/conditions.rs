//! Match conditions: whether a webhook or a policy is about a write after all.

use super::compiler::{Compiler, Expression, Failure, Purpose, Scene};
use cel::{Budget, Type};
use serde_json::Value;

/// What the conditions of one webhook or policy may cost together.
const BUDGET: u64 = 2_500_000;

/// The `matchConditions` of a webhook or a policy.
#[derive(Debug, Default)]
pub(crate) struct Conditions(Vec<Expression>);

impl Conditions {
    pub(crate) fn compile(compiler: &Compiler, conditions: &Value) -> Self {
        let conditions = conditions.as_array().into_iter().flatten();
        let compile = |condition: &Value| {
            compiler.compile(Purpose::Any, condition["expression"].as_str().unwrap_or_default(), &[Type::BOOL])
        };
        Self(conditions.map(compile).collect())
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.iter()
    }

    /// Whether a write meets all of them. One that it does not meet decides, whatever became of the others.
    ///
    /// # Errors
    /// What went wrong, in the words of a Kubernetes API server.
    pub(crate) fn hold(&self, scene: &mut Scene<'_, '_>) -> Result<bool, String> {
        let mut budget = Budget::new(BUDGET);
        let mut errors: Vec<String> = Vec::new();
        for condition in &self.0 {
            match scene.evaluate(condition, &mut budget) {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(Failure::Budget) => return Err(Failure::Budget.to_string()),
                Err(why) => {
                    let why = why.to_string();
                    if !errors.contains(&why) {
                        errors.push(why);
                    }
                }
            }
        }
        match &errors[..] {
            [] => Ok(true),
            [why] => Err(why.clone()),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }
}
