//! Validates the CEL expressions of webhook configurations and admission policies.

use super::configuration::expressions_memory;
use crate::expressions::{
    APPLY_CONFIGURATION_TYPE, Compiler, Declarations, Expression, JSON_PATCH_LIST_TYPE, MAX_EXPRESSIONS_BYTES, Purpose,
    memory_error,
};
use apimachinery::status::{FieldError, FieldErrorKind};
use cel::Type;
use serde_json::Value;

/// Returns an error for each expression in `object` that does not compile.
pub(crate) fn check_expressions(object: &Value) -> Vec<FieldError> {
    let memory_bytes = expressions_memory(object);
    if memory_bytes > MAX_EXPRESSIONS_BYTES {
        return vec![memory_error(if object["spec"].is_object() { "spec" } else { "webhooks" }, memory_bytes)];
    }
    let mut errors = CompileErrors::default();
    for (index, webhook) in array_field(object, "webhooks").enumerate() {
        errors.check_conditions(&Compiler::new(&Declarations::default()), webhook, &format!("webhooks[{index}]"));
    }
    let spec = &object["spec"];
    let params = spec["paramKind"].is_object().then_some(Type::DYN);
    let mut compiler = Compiler::new(&Declarations { params, ..Declarations::default() });
    // Match conditions must not use variables, so compile them before any variable is defined.
    errors.check_conditions(&compiler, spec, "spec");
    for (index, variable) in array_field(spec, "variables").enumerate() {
        let expression = compiler.define(string_field(variable, "name"), string_field(variable, "expression"));
        errors.check(expression, format!("spec.variables[{index}].expression"));
    }
    for (index, validation) in array_field(spec, "validations").enumerate() {
        let path = format!("spec.validations[{index}]");
        let expression = compiler.compile(Purpose::General, string_field(validation, "expression"), &[Type::BOOL]);
        errors.check(&expression, format!("{path}.expression"));
        let message = string_field(validation, "messageExpression");
        if !message.is_empty() {
            let expression = compiler.compile(Purpose::Message, message, &[Type::STRING]);
            errors.check(&expression, format!("{path}.messageExpression"));
        }
    }
    for (index, annotation) in array_field(spec, "auditAnnotations").enumerate() {
        let source = string_field(annotation, "valueExpression");
        let expression = compiler.compile(Purpose::General, source, &[Type::STRING, Type::NULL]);
        errors.check(&expression, format!("spec.auditAnnotations[{index}].valueExpression"));
    }
    for (index, mutation) in array_field(spec, "mutations").enumerate() {
        for (field, expected) in
            [("applyConfiguration", &*APPLY_CONFIGURATION_TYPE), ("jsonPatch", &*JSON_PATCH_LIST_TYPE)]
        {
            if mutation[field].is_object() {
                let source = string_field(&mutation[field], "expression");
                let expression = compiler.compile(Purpose::Patch, source, std::slice::from_ref(expected));
                errors.check(&expression, format!("spec.mutations[{index}].{field}.expression"));
            }
        }
    }
    errors.0
}

#[derive(Default)]
struct CompileErrors(Vec<FieldError>);

impl CompileErrors {
    fn check(&mut self, expression: &Expression, field: String) {
        self.0.extend(expression.compile_error().map(|message| FieldError {
            kind: FieldErrorKind::Invalid,
            field,
            value: Some(expression.source().into()),
            detail: message.to_owned(),
        }));
    }

    fn check_conditions(&mut self, compiler: &Compiler, object: &Value, path: &str) {
        for (index, condition) in array_field(object, "matchConditions").enumerate() {
            let expression = compiler.compile(Purpose::General, string_field(condition, "expression"), &[Type::BOOL]);
            self.check(&expression, format!("{path}.matchConditions[{index}].expression"));
        }
    }
}

fn array_field<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    object[field].as_array().into_iter().flatten()
}

fn string_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
