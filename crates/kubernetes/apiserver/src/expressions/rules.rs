//! CRD validation rules (`x-kubernetes-validations`). They are compiled once per kind and evaluated on every write.

use super::costs::Costs;
use super::memory::{MAX_EXPRESSIONS_BYTES, estimate_memory, memory_error};
use super::rule_fields;
use super::types::{max_cardinality, type_at, type_of};
use crate::concurrency::offload;
use apimachinery::schema::{ListType, Rule, Schema};
use apimachinery::status::{FieldError, FieldErrorKind, abbreviate};
use cel::{Budget, Environment, Error, Program, Type, Value as Cel, Variables};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;

/// The runtime cost budget for all rules on one object, as in kube-apiserver.
const COST_BUDGET: u64 = 10_000_000;
/// The cost up to which the rules are evaluated on an async worker.
const INLINE_COST_BUDGET: u64 = 50_000;
/// Maximum errors reported per object.
const MAX_ERRORS: usize = 100;
/// The memory of the CEL type of one schema node, apart from its name.
const TYPE_BYTES: usize = 192;
const BUDGET_EXCEEDED: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";
/// The start of the message for a rule that exceeds the cost limit of one evaluation.
const CALL_LIMIT_EXCEEDED: &str = "'operation cancelled: actual cost limit exceeded': no further validation rules will \
                                   be run due to call cost exceeds limit for rule: ";
/// Maximum length of the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 << 10;

/// The compiled rules of a schema node and its descendants. Subtrees without rules are omitted.
#[derive(Debug, Default)]
pub(crate) struct SchemaRules {
    rules: Vec<CompiledRule>,
    type_: Option<Type>,
    /// The OpenAPI type. Errors show it instead of the value.
    type_name: String,
    fields: Vec<(String, SchemaRules)>,
    values: Option<Box<SchemaRules>>,
    items: Option<Box<SchemaRules>>,
    /// The schema of a list node, used to correlate new items with old ones.
    list_schema: Option<Arc<Schema>>,
}

#[derive(Debug)]
struct CompiledRule {
    rule: Rule,
    program: Program,
    message: Option<Program>,
}

/// The remaining budgets for evaluating the validation rules of one object.
struct Limits {
    budget: Budget,
    /// A rule that is constant or skipped has no cost, but takes time too.
    rules_left: u64,
    /// Whether a rule has exceeded a limit, so that no further rules run.
    is_exceeded: bool,
}

/// The previous value of a node during an update.
#[derive(Clone, Copy)]
struct OldValue<'a> {
    old: Option<&'a Value>,
    /// Whether rules can read it as `oldSelf`. False inside lists without keys, where items cannot be correlated.
    is_correlated: bool,
}

/// The errors and estimated costs collected while a schema is compiled.
#[derive(Default)]
struct Diagnostics {
    errors: Vec<FieldError>,
    costs: Costs,
}

/// The position of a node in a schema.
struct SchemaLocation {
    /// The unique name of its CEL type.
    name: String,
    /// The field path for error messages.
    path: String,
    is_root: bool,
    /// Maximum number of values that one object can have at this node. `None` if an enclosing list or map is unbounded.
    cardinality: Option<u64>,
    /// The path of the outermost enclosing list without keys, if any. `oldSelf` is not allowed inside it.
    unkeyed_list_path: Option<String>,
}

impl SchemaLocation {
    fn root(path: String) -> Self {
        Self { name: "object".into(), path, is_root: true, cardinality: Some(1), unkeyed_list_path: None }
    }

    /// A child node that occurs at most `max` times per value of this node.
    fn child(&self, name: &str, path: &str, max: Option<u64>) -> Self {
        Self {
            name: format!("{}.{name}", self.name),
            path: format!("{}.{path}", self.path),
            is_root: false,
            cardinality: self.cardinality.zip(max).map(|(cardinality, max)| cardinality.saturating_mul(max)),
            unkeyed_list_path: self.unkeyed_list_path.clone(),
        }
    }
}

impl SchemaRules {
    /// Compiles the rules of a schema, skipping invalid ones. Those occur only in CRDs stored before they were
    /// validated.
    pub(crate) fn new(schema: &Arc<Schema>) -> Self {
        Self::compile(schema, &SchemaLocation::root(String::new()), &mut Diagnostics::default()).unwrap_or_default()
    }

    /// Estimates the memory that [`Self::new`] would allocate.
    pub(crate) fn estimate_memory(schema: &Schema) -> usize {
        estimate_subtree(schema, 0).1
    }

    fn compile(schema: &Arc<Schema>, location: &SchemaLocation, diagnostics: &mut Diagnostics) -> Option<Self> {
        let mut node = Self::default();
        let constraints = schema.constraints.as_deref();
        let rules = constraints.map(|constraints| constraints.rules.as_slice()).unwrap_or_default();
        if !rules.is_empty() {
            let type_ = if location.is_root { type_of(schema) } else { type_at(schema, &location.name, false) };
            let cardinality = location.cardinality.unwrap_or_else(|| max_cardinality(schema));
            for (index, rule) in rules.iter().enumerate() {
                let field_path = format!("{}.x-kubernetes-validations[{index}]", location.path);
                diagnostics.errors.extend(rule_fields::check(rule, schema, &field_path));
                node.rules.extend(compile(
                    rule,
                    &type_,
                    cardinality,
                    (&field_path, location.unkeyed_list_path.as_deref()),
                    diagnostics,
                ));
            }
            node.type_ = Some(type_);
            node.type_name.clone_from(&schema.type_);
        }
        for (field, child) in &schema.properties {
            let location = location.child(field, &format!("properties[{field}]"), Some(1));
            node.fields.extend(Self::compile(child, &location, diagnostics).map(|child| (field.clone(), child)));
        }
        if let Some(values) = &schema.additional_properties {
            let max = constraints.and_then(|constraints| constraints.max_properties);
            let location = location.child("@values", "additionalProperties", max);
            node.values = Self::compile(values, &location, diagnostics).map(Box::new);
        }
        if let Some(items) = &schema.items {
            let max = constraints.and_then(|constraints| constraints.max_items);
            let mut child = location.child("@items", "items", max);
            if schema.list_type != Some(ListType::Map) {
                child.unkeyed_list_path.get_or_insert_with(|| location.path.clone());
            }
            node.items = Self::compile(items, &child, diagnostics).map(Box::new);
            node.list_schema = Some(Arc::clone(schema));
        }
        let is_empty = node.rules.is_empty() && node.fields.is_empty() && node.values.is_none() && node.items.is_none();
        (!is_empty).then_some(node)
    }

    /// Evaluates the rules on an object that has passed schema validation.
    pub(crate) fn check(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let check = |cost_budget| {
            let (mut errors, mut limits) =
                (Vec::new(), Limits { budget: Budget::new(cost_budget), rules_left: cost_budget, is_exceeded: false });
            self.check_node(new, OldValue { old, is_correlated: true }, "", &mut limits, &mut errors);
            (errors, limits.budget.left().min(limits.rules_left))
        };
        match check(INLINE_COST_BUDGET) {
            (_, 0) => offload::run_expensive(|| check(COST_BUDGET).0),
            (errors, _) => errors,
        }
    }

    fn check_node(
        &self,
        new: &Value,
        previous: OldValue<'_>,
        path: &str,
        limits: &mut Limits,
        errors: &mut Vec<FieldError>,
    ) {
        if is_finished(errors, limits) {
            return;
        }
        // Each item below this node copies the path.
        let path = &*abbreviate(path);
        if new.is_null() {
            // Rules do not run on null. A rule on the parent can forbid it.
            return;
        }
        if let Some(type_) = &self.type_ {
            let value = match Cel::from_json(new, type_) {
                Ok(value) => value,
                // The value is unchanged and was stored under an earlier schema with another type.
                Err(_) if previous.old == Some(new) => return,
                Err(error) => return errors.push(violation(path, &self.type_name, error.to_string())),
            };
            let old = previous.old.filter(|old| previous.is_correlated && !old.is_null());
            let old_value = old.and_then(|old| Cel::from_json(old, type_).ok());
            for compiled in &self.rules {
                if is_finished(errors, limits) {
                    return;
                }
                limits.rules_left = limits.rules_left.saturating_sub(1);
                if limits.rules_left == 0 {
                    limits.is_exceeded = true;
                    return errors.push(violation(path, &self.type_name, BUDGET_EXCEEDED.into()));
                }
                let is_transition_rule = compiled.program.reads("oldSelf");
                // Skip transition rules without an old value, and other rules on unchanged values (ratcheting).
                if (is_transition_rule && old.is_none() && !compiled.rule.optional_old_self)
                    || (!is_transition_rule && previous.old == Some(new))
                {
                    continue;
                }
                errors.extend(compiled.check(&self.type_name, &value, old_value.as_ref(), path, limits));
            }
        }
        match new {
            Value::Object(fields) => {
                for (name, rules) in &self.fields {
                    if let Some(value) = fields.get(name) {
                        rules.check_node(value, previous.field(name), &join_path(path, name), limits, errors);
                    }
                }
                if let Some(rules) = &self.values {
                    for (name, value) in fields {
                        let field_path = format!("{path}[{name}]");
                        rules.check_node(value, previous.field(name), &field_path, limits, errors);
                    }
                }
            }
            Value::Array(items) => {
                let (Some(rules), Some(list)) = (&self.items, &self.list_schema) else { return };
                let old_items = list.old_items(items, previous.old);
                let is_correlated = previous.is_correlated && list.list_type == Some(ListType::Map);
                for (index, item) in items.iter().enumerate() {
                    let previous = OldValue { old: old_items.of(index, item), is_correlated };
                    rules.check_node(item, previous, &format!("{path}[{index}]"), limits, errors);
                }
            }
            _ => {}
        }
    }
}

impl<'a> OldValue<'a> {
    fn field(self, name: &str) -> Self {
        Self { old: self.old.and_then(|old| old.get(name)), ..self }
    }
}

impl CompiledRule {
    fn check(
        &self,
        type_name: &str,
        value: &Cel<'_>,
        old_value: Option<&Cel<'_>>,
        path: &str,
        limits: &mut Limits,
    ) -> Option<FieldError> {
        let mut variables = vec![("self", value.clone())];
        if self.rule.optional_old_self {
            variables.push(("oldSelf", Cel::Optional(old_value.cloned().map(Arc::new))));
        } else if let Some(old_value) = old_value {
            variables.push(("oldSelf", old_value.clone()));
        }
        let (source, message) = (self.rule.rule.trim(), self.rule.message.trim());
        let rule = if message.is_empty() { source } else { message };
        match self.program.evaluate(&variables, &mut limits.budget) {
            Ok(result) if result.as_bool() == Some(true) => return None,
            Ok(_) => {}
            Err(Error::CostLimit) => {
                limits.is_exceeded = true;
                let detail = if limits.budget.left() == 0 {
                    BUDGET_EXCEEDED.to_owned()
                } else {
                    format!("{CALL_LIMIT_EXCEEDED}{rule}")
                };
                return Some(violation(path, type_name, detail));
            }
            Err(error) => {
                return Some(violation(path, type_name, format!("{error} evaluating rule: {rule}")));
            }
        }
        let field_error = violation(
            &format!("{path}{}", self.rule.field_path),
            type_name,
            self.message(&variables, &mut limits.budget),
        );
        Some(match self.rule.reason.as_str() {
            "FieldValueRequired" => FieldError { kind: FieldErrorKind::Required, value: None, ..field_error },
            "FieldValueForbidden" => FieldError { kind: FieldErrorKind::Forbidden, value: None, ..field_error },
            "FieldValueDuplicate" => {
                FieldError { kind: FieldErrorKind::Duplicate, detail: String::new(), ..field_error }
            }
            _ => field_error,
        })
    }

    fn message<'v>(&self, variables: &dyn Variables<'v>, budget: &mut Budget) -> String {
        let result = self.message.as_ref().and_then(|program| program.evaluate(variables, budget).ok());
        let result = result.as_ref().and_then(Cel::as_str).map(str::trim);
        match result.filter(|text| !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n')) {
            Some(text) => text.to_owned(),
            None if !self.rule.message.is_empty() => self.rule.message.trim().to_owned(),
            None => format!("failed rule: {}", self.rule.rule.trim()),
        }
    }
}

fn is_finished(errors: &[FieldError], limits: &Limits) -> bool {
    errors.len() >= MAX_ERRORS || limits.is_exceeded
}

/// Returns the memory of the CEL type of `schema`, and that of the rules in and below it. Each node with rules has its
/// own copy of its type, in which every object is named by its path, here of `path_bytes`.
fn estimate_subtree(schema: &Schema, path_bytes: usize) -> (usize, usize) {
    let (mut type_bytes, mut rules_bytes) = (TYPE_BYTES + path_bytes, 0);
    let properties = schema.properties.iter().map(|(name, child)| (name.len(), child));
    let elements = schema.additional_properties.iter().chain(&schema.items).map(|child| (0, child));
    for (name_bytes, child) in properties.chain(elements) {
        let (child_type_bytes, child_rules_bytes) = estimate_subtree(child, path_bytes + name_bytes + 1);
        type_bytes += child_type_bytes;
        rules_bytes += child_rules_bytes;
    }
    let rules = schema.constraints.as_ref().map_or(&[][..], |constraints| &constraints.rules);
    for rule in rules {
        rules_bytes += estimate_memory(&rule.rule) + estimate_memory(&rule.message_expression) + rule.message.len();
    }
    (type_bytes, rules_bytes + if rules.is_empty() { 0 } else { type_bytes })
}

/// Builds a field error. It shows the type instead of the value, which may be large.
fn violation(path: &str, type_name: &str, detail: String) -> FieldError {
    let field = if path.is_empty() { "<nil>" } else { path.trim_start_matches('.') };
    let detail = abbreviate(&detail).into_owned();
    FieldError { kind: FieldErrorKind::Invalid, field: field.to_owned(), value: Some(type_name.into()), detail }
}

/// Compiles the rule at `path`. `cardinality` and `unkeyed_list_path` have the same meaning as in [`SchemaLocation`].
fn compile(
    rule: &Rule,
    type_: &Type,
    cardinality: u64,
    (path, unkeyed_list_path): (&str, Option<&str>),
    diagnostics: &mut Diagnostics,
) -> Option<CompiledRule> {
    if rule.rule.trim().is_empty() {
        return None;
    }
    let old = if rule.optional_old_self { Type::optional(type_.clone()) } else { type_.clone() };
    let environment = Environment::new().variable("self", type_.clone()).variable("oldSelf", old);
    let mut compile = |field: &str, source: &str, expected: &Type, cardinality: u64| {
        let path = format!("{path}.{field}");
        let mut reject = |kind: FieldErrorKind, detail: String| {
            let value = (kind == FieldErrorKind::Invalid).then(|| source.into());
            diagnostics.errors.push(FieldError { kind, field: path.clone(), value, detail });
        };
        let (subject, error_prefix) =
            if field == "rule" { ("cel expression", "") } else { (field, "messageExpression ") };
        let program = match environment.compile(source) {
            Ok(program) => program,
            Err(issues) => {
                let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
                reject(FieldErrorKind::Invalid, format!("{error_prefix}compilation failed: {}", issues.join("\n")));
                return None;
            }
        };
        if program.output_type() != expected && *program.output_type() != Type::DYN {
            reject(FieldErrorKind::Invalid, format!("{subject} must evaluate to a {expected}"));
            return None;
        }
        if let Some(unkeyed_list_path) = unkeyed_list_path.filter(|_| field == "rule" && program.reads("oldSelf")) {
            let cause = "oldSelf cannot be used on the uncorrelatable portion of the schema within";
            reject(FieldErrorKind::Invalid, format!("{cause} {unkeyed_list_path}"));
        }
        // An expensive rule is rejected in a new CRD, but is still enforced in a CRD that is already stored.
        let cost = program.estimate().max.saturating_mul(cardinality);
        if let Some(cause) = diagnostics.costs.add(field, &path, cost) {
            reject(FieldErrorKind::Forbidden, cause);
        }
        Some(program)
    };
    let program = compile("rule", &rule.rule, &Type::BOOL, cardinality)?;
    let message = match rule.message_expression.trim() {
        "" => None,
        _ => compile("messageExpression", &rule.message_expression, &Type::STRING, 1),
    };
    if rule.optional_old_self && !program.reads("oldSelf") {
        diagnostics.errors.push(FieldError {
            kind: FieldErrorKind::Invalid,
            field: format!("{path}.optionalOldSelf"),
            value: Some(true.into()),
            detail: "may not be set if oldSelf is not used in rule".into(),
        });
    }
    Some(CompiledRule { rule: rule.clone(), program, message })
}

/// Validates the rules of a CRD, ignoring errors that the `old` CRD already had.
pub(crate) fn check_crd_rules(crd: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = rule_errors(crd);
    if let Some(old) = old.filter(|_| !errors.is_empty()) {
        let old_errors: HashSet<String> = rule_errors(old).iter().map(ToString::to_string).collect();
        errors.retain(|error| !old_errors.contains(&error.to_string()));
    }
    errors
}

fn rule_errors(crd: &Value) -> Vec<FieldError> {
    let versions = crd["spec"]["versions"].as_array().into_iter().flatten();
    let (mut errors, mut memory_bytes) = (Vec::new(), 0);
    for (index, version) in versions.enumerate() {
        let schema = &version["schema"]["openAPIV3Schema"];
        // Most schemas have no rules, so avoid parsing them again.
        if !schema.to_string().contains("x-kubernetes-validations") {
            continue;
        }
        let path = format!("spec.versions[{index}].schema.openAPIV3Schema");
        let (schema, mut diagnostics) = (Arc::new(Schema::from_props(schema)), Diagnostics::default());
        memory_bytes += SchemaRules::estimate_memory(&schema);
        if memory_bytes > MAX_EXPRESSIONS_BYTES {
            errors.push(memory_error(&path, memory_bytes));
            break;
        }
        SchemaRules::compile(&schema, &SchemaLocation::root(path.clone()), &mut diagnostics);
        errors.extend(diagnostics.errors);
        errors.extend(diagnostics.costs.total_errors().into_iter().map(|(field_path, detail)| FieldError {
            kind: FieldErrorKind::Forbidden,
            field: if field_path.is_empty() { path.clone() } else { field_path },
            value: None,
            detail,
        }));
    }
    errors
}

fn join_path(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}
