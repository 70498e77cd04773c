//! Renders tenants' Go templates with bounded time, depth and output.
//!
//! All templates of one refresh share a [`Budget`]. Every function call, loop and byte of output is charged to it.

mod budget;
mod bytes;
mod functions;

use crate::failure::Failure;
use budget::Budget;
use gotmpl::{FuncMap, MissingKey, Template, TemplateError, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

const MAX_SOURCE_BYTES: usize = 64 << 10;
/// The parser limits the nesting of blocks and parentheses, but it also recurses for each `else if`.
const MAX_ELSE_BRANCHES: usize = 32;
const MAX_ITERATIONS: usize = 10_000;
/// Limits the product of a template's size and its loop iterations, which bounds the work outside of functions.
const MAX_LOOP_COST: usize = 1 << 20;
/// The cost of parsing, per byte and per template.
const PARSE_COST_PER_BYTE: usize = 16;
const PARSE_COST: usize = 1024;

/// Renders the templates of one refresh.
pub(crate) struct Renderer {
    budget: Arc<Budget>,
    functions: FuncMap,
}

/// Collects output until the budget is spent.
struct Output<'a> {
    text: String,
    budget: &'a Budget,
}

impl fmt::Write for Output<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.budget.charge(text.len()).map_err(|_| fmt::Error)?;
        self.text.push_str(text);
        Ok(())
    }
}

impl Renderer {
    pub(crate) fn new() -> Self {
        let budget = Arc::new(Budget::default());
        Self { functions: functions::all(&budget), budget }
    }

    /// Converts values to the data of a template.
    pub(crate) fn input(values: &BTreeMap<String, Vec<u8>>) -> Value {
        let fields = values.iter().map(|(key, value)| (key.clone(), Value::from(bytes::to_text(value))));
        fields.collect::<BTreeMap<String, Value>>().into()
    }

    pub(crate) fn render(&self, source: &str, input: &Value) -> Result<Vec<u8>, Failure> {
        let has_actions = source.contains("{{");
        if has_actions && (source.len() > MAX_SOURCE_BYTES || count_else_branches(source) > MAX_ELSE_BRANCHES) {
            return Err(Failure::invalid(format!(
                "a template may have at most {} KiB and {MAX_ELSE_BRANCHES} else branches",
                MAX_SOURCE_BYTES >> 10
            )));
        }
        if !has_actions {
            return self.budget.charge(source.len()).map(|()| source.into()).map_err(|error| self.explain(&error));
        }
        let iterations = if source.contains("range") { MAX_ITERATIONS.min(MAX_LOOP_COST / source.len()) } else { 1 };
        let cost = PARSE_COST + source.len() * (PARSE_COST_PER_BYTE + iterations);
        self.budget.charge(cost).map_err(|error| self.explain(&error))?;
        let template = Template::new("")
            .missing_key(MissingKey::Error)
            .max_range_iters(iterations as u64)
            .funcs(self.functions.clone())
            .parse(&bytes::to_text(source.as_bytes()))
            .map_err(|error| Failure::invalid(error.to_string()))?;
        // Templates that call each other can take exponential time without a loop or a function.
        if !template.templates().is_empty() {
            return Err(Failure::unsupported(&["the actions define and block".to_owned()]));
        }
        let mut output = Output { text: String::new(), budget: &self.budget };
        template.execute_fmt(&mut output, input).map_err(|error| self.explain(&error))?;
        Ok(bytes::from_text(&output.text))
    }

    /// Describes an execution error. The library's other messages quote values, which are secret.
    fn explain(&self, error: &TemplateError) -> Failure {
        if let Some(message) = self.budget.take_error() {
            return Failure::transient(message);
        }
        match error {
            TemplateError::MissingKey { key } => Failure::transient(format!("there is no value named {key:?}")),
            TemplateError::UndefinedFunction(name) => Failure::unsupported(&[format!("the function {name}")]),
            TemplateError::UndefinedVariable(name) => Failure::invalid(format!("the variable {name} is not defined")),
            TemplateError::RangeIterLimit => Failure::transient("the loops exceed the limit on iterations"),
            _ => Failure::transient("an action has an operand of the wrong type, or the wrong number of operands"),
        }
    }
}

fn count_else_branches(source: &str) -> usize {
    let actions = source.split("{{").skip(1);
    actions.filter(|action| action.trim_start_matches('-').trim_start().starts_with("else")).count()
}

#[cfg(test)]
mod tests;
