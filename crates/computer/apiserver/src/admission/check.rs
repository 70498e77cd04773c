//! Validates the CEL expressions of webhook configurations and admission policies.

use crate::expressions::{CONFIGURATION, Compiler, Expression, PATCHES, Purpose, Scope};
use apimachinery::status::{FieldError, FieldErrorKind};
use cel::Type;
use serde_json::Value;

/// Returns an error for each expression in `object` that does not compile.
pub(crate) fn check_expressions(object: &Value) -> Vec<FieldError> {
    let mut found = CompileErrors::default();
    for (index, webhook) in list(object, "webhooks").enumerate() {
        found.conditions(&Compiler::new(&Scope::default()), webhook, &format!("webhooks[{index}]"));
    }
    let spec = &object["spec"];
    let params = spec["paramKind"].is_object().then_some(Type::DYN);
    let mut compiler = Compiler::new(&Scope { params, ..Scope::default() });
    // Match conditions must not use variables, so compile them before any variable is defined.
    found.conditions(&compiler, spec, "spec");
    for (index, variable) in list(spec, "variables").enumerate() {
        let expression = compiler.define(text(variable, "name"), text(variable, "expression"));
        found.check(expression, format!("spec.variables[{index}].expression"));
    }
    for (index, validation) in list(spec, "validations").enumerate() {
        let path = format!("spec.validations[{index}]");
        let expression = compiler.compile(Purpose::Any, text(validation, "expression"), &[Type::BOOL]);
        found.check(&expression, format!("{path}.expression"));
        let message = text(validation, "messageExpression");
        if !message.is_empty() {
            let expression = compiler.compile(Purpose::Message, message, &[Type::STRING]);
            found.check(&expression, format!("{path}.messageExpression"));
        }
    }
    for (index, annotation) in list(spec, "auditAnnotations").enumerate() {
        let source = text(annotation, "valueExpression");
        let expression = compiler.compile(Purpose::Any, source, &[Type::STRING, Type::NULL]);
        found.check(&expression, format!("spec.auditAnnotations[{index}].valueExpression"));
    }
    for (index, mutation) in list(spec, "mutations").enumerate() {
        for (field, expected) in [("applyConfiguration", &*CONFIGURATION), ("jsonPatch", &*PATCHES)] {
            if mutation[field].is_object() {
                let source = text(&mutation[field], "expression");
                let expression = compiler.compile(Purpose::Patch, source, std::slice::from_ref(expected));
                found.check(&expression, format!("spec.mutations[{index}].{field}.expression"));
            }
        }
    }
    found.0
}

#[derive(Default)]
struct CompileErrors(Vec<FieldError>);

impl CompileErrors {
    fn check(&mut self, expression: &Expression, field: String) {
        self.0.extend(expression.compile_error().map(|why| FieldError {
            kind: FieldErrorKind::Invalid,
            field,
            value: Some(expression.source().into()),
            detail: why.to_owned(),
        }));
    }

    fn conditions(&mut self, compiler: &Compiler, object: &Value, path: &str) {
        for (index, condition) in list(object, "matchConditions").enumerate() {
            let expression = compiler.compile(Purpose::Any, text(condition, "expression"), &[Type::BOOL]);
            self.check(&expression, format!("{path}.matchConditions[{index}].expression"));
        }
    }
}

fn list<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    object[field].as_array().into_iter().flatten()
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
