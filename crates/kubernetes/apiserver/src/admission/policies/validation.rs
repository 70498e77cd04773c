//! Evaluates the validations and audit annotations of a ValidatingAdmissionPolicy.

use super::policy::{Policy, PolicyBody, string_or_empty};
use crate::expressions::{Activation, COST_BUDGET, Compiler, Expression, Failure, Inputs, Purpose};
use cel::{Budget, Type, Value as Cel};
use serde_json::Value;

/// Maximum length of the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 << 10;
/// Longer audit annotations are truncated.
const MAX_ANNOTATION_BYTES: usize = 10 << 10;

/// The compiled `spec.validations` and `spec.auditAnnotations`.
#[derive(Debug)]
pub(super) struct Validations {
    validations: Vec<Validation>,
    /// The key and value expression of each audit annotation.
    annotations: Vec<(String, Expression)>,
}

#[derive(Debug)]
struct Validation {
    expression: Expression,
    message: String,
    message_expression: Option<Expression>,
    reason: Option<String>,
}

/// The result of evaluating a policy.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PolicyResult {
    /// Failed validations. The binding's `validationActions` determine their effect.
    pub(super) violations: Vec<Violation>,
    /// Errors that deny the request regardless of `validationActions`.
    pub(super) errors: Vec<String>,
    /// The key and value of each audit annotation.
    pub(super) annotations: Vec<(String, String)>,
}

/// A failed validation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// The index in `spec.validations`.
    pub(super) index: usize,
    pub(super) message: String,
    /// The `Status` reason.
    pub(super) reason: Option<String>,
}

impl PolicyBody for Validations {
    fn compile(compiler: &Compiler, spec: &Value) -> Self {
        let spec_items = |field: &str| spec[field].as_array().into_iter().flatten();
        let validation = |validation: &Value| {
            let message = validation["messageExpression"].as_str().filter(|source| !source.is_empty());
            Validation {
                expression: compiler.compile(
                    Purpose::General,
                    &string_or_empty(&validation["expression"]),
                    &[Type::BOOL],
                ),
                message: string_or_empty(&validation["message"]).trim().to_owned(),
                message_expression: message.map(|source| compiler.compile(Purpose::Message, source, &[Type::STRING])),
                reason: validation["reason"].as_str().map(str::to_owned),
            }
        };
        let annotation = |annotation: &Value| {
            let (key, source) = (string_or_empty(&annotation["key"]), string_or_empty(&annotation["valueExpression"]));
            (key, compiler.compile(Purpose::General, &source, &[Type::STRING, Type::NULL]))
        };
        Self {
            validations: spec_items("validations").map(validation).collect(),
            annotations: spec_items("auditAnnotations").map(annotation).collect(),
        }
    }

    fn expressions(&self) -> Vec<&Expression> {
        let validations = self.validations.iter();
        let validations = validations
            .flat_map(|validation| std::iter::once(&validation.expression).chain(&validation.message_expression));
        validations.chain(self.annotations.iter().map(|(_, expression)| expression)).collect()
    }

    fn describe(policy: &str, binding: Option<&str>) -> String {
        let binding = binding.map(|binding| format!(" with binding '{binding}'")).unwrap_or_default();
        format!("ValidatingAdmissionPolicy '{policy}'{binding}")
    }
}

impl Policy<Validations> {
    /// Evaluates the policy for one request.
    pub(super) fn evaluate(&self, inputs: Inputs<'_>) -> PolicyResult {
        match self.matches_conditions(inputs) {
            Ok(true) => {}
            Ok(false) => return PolicyResult::default(),
            Err(cause) => return self.error_result(cause),
        }
        let mut activation = Activation::new(inputs, &self.variables);
        let mut outcome = PolicyResult::default();
        let mut budget = Budget::new(COST_BUDGET);
        let mut failures = Vec::new();
        for (index, validation) in self.body.validations.iter().enumerate() {
            match activation.evaluate(&validation.expression, &mut budget) {
                Ok(value) if value.as_bool() == Some(true) => {}
                Ok(_) => failures.push((index, None)),
                Err(Failure::Budget) => return self.error_result(Failure::Budget.to_string()),
                Err(_) if !self.fails_closed => {}
                Err(cause) => failures.push((index, Some(cause.to_string()))),
            }
        }
        // Message expressions use the cost budget that remains after all validations.
        for (index, error) in failures {
            let validation = &self.body.validations[index];
            outcome.violations.push(match error {
                Some(message) => Violation { index, message, reason: None },
                None => Violation {
                    index,
                    message: validation.message(&mut activation, &mut budget),
                    reason: validation.reason.clone(),
                },
            });
        }
        self.annotate(&mut activation, &mut outcome);
        outcome
    }

    fn annotate(&self, activation: &mut Activation<'_, '_>, outcome: &mut PolicyResult) {
        let mut budget = Budget::new(COST_BUDGET);
        for (key, expression) in &self.body.annotations {
            match activation.evaluate(expression, &mut budget) {
                Ok(value) => {
                    let text = value.as_str().map(str::trim).filter(|text| !text.is_empty());
                    outcome.annotations.extend(text.map(|text| (key.clone(), truncate(text).to_owned())));
                }
                Err(_) if !self.fails_closed => {}
                Err(error) => outcome.errors.push(error.to_string()),
            }
        }
    }

    /// The result when the policy cannot be evaluated, which depends on `failurePolicy`.
    fn error_result(&self, message: String) -> PolicyResult {
        let violation = self.fails_closed.then_some(Violation { index: 0, message, reason: None });
        PolicyResult { violations: violation.into_iter().collect(), ..PolicyResult::default() }
    }
}

impl Validation {
    /// The violation's message: the result of `messageExpression`, else `message`, else the failed expression.
    fn message(&self, activation: &mut Activation<'_, '_>, budget: &mut Budget) -> String {
        let result =
            self.message_expression.as_ref().and_then(|expression| activation.evaluate(expression, budget).ok());
        let result = result.as_ref().and_then(Cel::as_str).map(str::trim);
        match result.filter(|text| !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n')) {
            Some(text) => text.to_owned(),
            None if !self.message.is_empty() => self.message.clone(),
            None => format!("failed expression: {}", self.expression.source().trim()),
        }
    }
}

/// Truncates an annotation value at a character boundary.
fn truncate(text: &str) -> &str {
    let end = (0..=text.len().min(MAX_ANNOTATION_BYTES)).rev().find(|offset| text.is_char_boundary(*offset));
    &text[..end.unwrap_or_default()]
}
