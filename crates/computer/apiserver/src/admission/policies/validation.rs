//! Judges writes by the expressions of a ValidatingAdmissionPolicy. Pure.

use super::policy::{Body, Policy, text};
use crate::expressions::{BUDGET, Compiler, Expression, Failure, Inputs, Purpose, Scene};
use cel::{Budget, Type, Value as Cel};
use serde_json::Value;

/// The longest message that an expression makes, bytes.
const MAX_MESSAGE: usize = 5 << 10;
/// The longest audit annotation, bytes.
const MAX_ANNOTATION: usize = 10 << 10;

/// What a validating policy demands, and what it notes.
#[derive(Debug)]
pub(super) struct Validations {
    validations: Vec<Validation>,
    /// By key.
    annotations: Vec<(String, Expression)>,
}

#[derive(Debug)]
struct Validation {
    expression: Expression,
    message: String,
    message_expression: Option<Expression>,
    reason: Option<String>,
}

/// What a policy says of a write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    /// What the bindings' actions are for.
    pub(super) violations: Vec<Violation>,
    /// What refuses the write whatever the actions are.
    pub(super) errors: Vec<String>,
    /// What to note, by key.
    pub(super) annotations: Vec<(String, String)>,
}

/// A demand that was not met.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// Which of the validations it was.
    pub(super) index: usize,
    pub(super) message: String,
    /// As a `Status` has it.
    pub(super) reason: Option<String>,
}

impl Body for Validations {
    fn compile(compiler: &Compiler, spec: &Value) -> Self {
        let each = |field: &str| spec[field].as_array().into_iter().flatten();
        let validation = |validation: &Value| {
            let message = validation["messageExpression"].as_str().filter(|source| !source.is_empty());
            Validation {
                expression: compiler.compile(Purpose::Any, &text(&validation["expression"]), &[Type::BOOL]),
                message: text(&validation["message"]).trim().to_owned(),
                message_expression: message.map(|source| compiler.compile(Purpose::Message, source, &[Type::STRING])),
                reason: validation["reason"].as_str().map(str::to_owned),
            }
        };
        let annotation = |annotation: &Value| {
            let (key, source) = (text(&annotation["key"]), text(&annotation["valueExpression"]));
            (key, compiler.compile(Purpose::Any, &source, &[Type::STRING, Type::NULL]))
        };
        Self {
            validations: each("validations").map(validation).collect(),
            annotations: each("auditAnnotations").map(annotation).collect(),
        }
    }

    fn expressions(&self) -> Vec<&Expression> {
        let validations = self.validations.iter();
        let validations = validations.flat_map(|one| std::iter::once(&one.expression).chain(&one.message_expression));
        validations.chain(self.annotations.iter().map(|(_, expression)| expression)).collect()
    }

    fn called(policy: &str, binding: Option<&str>) -> String {
        let binding = binding.map(|binding| format!(" with binding '{binding}'")).unwrap_or_default();
        format!("ValidatingAdmissionPolicy '{policy}'{binding}")
    }
}

impl Policy<Validations> {
    /// Judges a write.
    pub(super) fn judge(&self, inputs: Inputs<'_>) -> Verdict {
        match self.concerns(inputs) {
            Ok(true) => {}
            Ok(false) => return Verdict::default(),
            Err(why) => return self.failed(why),
        }
        let mut scene = Scene::new(inputs, &self.variables);
        let mut verdict = Verdict::default();
        let mut budget = Budget::new(BUDGET);
        let mut failed = Vec::new();
        for (index, validation) in self.body.validations.iter().enumerate() {
            match scene.evaluate(&validation.expression, &mut budget) {
                Ok(value) if value.as_bool() == Some(true) => {}
                Ok(_) => failed.push((index, None)),
                Err(Failure::Budget) => return self.failed(Failure::Budget.to_string()),
                Err(_) if !self.strict => {}
                Err(why) => failed.push((index, Some(why.to_string()))),
            }
        }
        // Messages have what the validations left.
        for (index, error) in failed {
            let validation = &self.body.validations[index];
            verdict.violations.push(match error {
                Some(message) => Violation { index, message, reason: None },
                None => Violation {
                    index,
                    message: validation.message(&mut scene, &mut budget),
                    reason: validation.reason.clone(),
                },
            });
        }
        self.annotate(&mut scene, &mut verdict);
        verdict
    }

    fn annotate(&self, scene: &mut Scene<'_, '_>, verdict: &mut Verdict) {
        let mut budget = Budget::new(BUDGET);
        for (key, expression) in &self.body.annotations {
            match scene.evaluate(expression, &mut budget) {
                Ok(value) => {
                    let text = value.as_str().map(str::trim).filter(|text| !text.is_empty());
                    verdict.annotations.extend(text.map(|text| (key.clone(), shortened(text).to_owned())));
                }
                Err(_) if !self.strict => {}
                Err(why) => verdict.errors.push(why.to_string()),
            }
        }
    }

    /// The verdict when nothing can be judged.
    fn failed(&self, message: String) -> Verdict {
        let violation = self.strict.then_some(Violation { index: 0, message, reason: None });
        Verdict { violations: violation.into_iter().collect(), ..Verdict::default() }
    }
}

impl Validation {
    /// What is told of a violation: what the expression makes, or else the text, or else the expression.
    fn message(&self, scene: &mut Scene<'_, '_>, budget: &mut Budget) -> String {
        let made = self.message_expression.as_ref().and_then(|expression| scene.evaluate(expression, budget).ok());
        let made = made.as_ref().and_then(Cel::as_str).map(str::trim);
        match made.filter(|text| !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n')) {
            Some(text) => text.to_owned(),
            None if !self.message.is_empty() => self.message.clone(),
            None => format!("failed expression: {}", self.expression.source().trim()),
        }
    }
}

/// The beginning of a text that is too long.
fn shortened(text: &str) -> &str {
    let end = (0..=text.len().min(MAX_ANNOTATION)).rev().find(|at| text.is_char_boundary(*at));
    &text[..end.unwrap_or_default()]
}
