//! The rules of a schema (`x-kubernetes-validations`): compiled once for a kind, evaluated on every write.

use super::costs::Costs;
use super::types::{most_values, type_at, type_of};
use super::wording;
use apimachinery::schema::{ListType, Rule, Schema};
use apimachinery::status::{FieldError, FieldErrorKind};
use cel::{Budget, Environment, Error, Program, Type, Value as Cel, Variables};
use serde_json::Value;
use std::sync::Arc;

/// What all rules of an object may cost together, as upstream.
const BUDGET: u64 = 10_000_000;
/// What is said when they cost more; the others are not evaluated then.
const TOO_DEAR: &str = "validation failed due to running out of cost budget, no further validation rules will be run";
/// The longest message that an expression makes, bytes.
const MAX_MESSAGE: usize = 5 << 10;

/// The rules of a node and of what is below it; a node without either is left out.
#[derive(Debug, Default)]
pub(crate) struct SchemaRules {
    rules: Vec<Compiled>,
    type_: Option<Type>,
    /// What the schema calls the type, which violations show instead of the value.
    type_name: String,
    fields: Vec<(String, SchemaRules)>,
    values: Option<Box<SchemaRules>>,
    items: Option<Box<SchemaRules>>,
    /// The schema of a list, which says what its items were.
    list: Option<Arc<Schema>>,
}

#[derive(Debug)]
struct Compiled {
    rule: Rule,
    program: Program,
    message: Option<Program>,
}

/// What a value was.
#[derive(Clone, Copy)]
struct Past<'a> {
    old: Option<&'a Value>,
    /// Whether rules are told: an item that only its place tells apart may be another one.
    is_told: bool,
}

/// What is found out about the rules of a schema while they are compiled.
#[derive(Default)]
struct Findings {
    mistakes: Vec<FieldError>,
    costs: Costs,
}

/// A node of a schema.
struct Place {
    /// What tells its type apart.
    name: String,
    /// What users are told.
    path: String,
    is_root: bool,
    /// The most values of it that an object has, where every list and map around it says how large it can be.
    times: Option<u64>,
    /// The list around it, if there is one whose items are not known by their keys: nobody can tell what they were.
    list: Option<String>,
}

impl Place {
    fn root(path: String) -> Self {
        Self { name: "object".into(), path, is_root: true, times: Some(1), list: None }
    }

    /// A node below, of which each value of this one has at most so many.
    fn below(&self, name: &str, path: &str, most: Option<u64>) -> Self {
        Self {
            name: format!("{}.{name}", self.name),
            path: format!("{}.{path}", self.path),
            is_root: false,
            times: self.times.zip(most).map(|(times, most)| times.saturating_mul(most)),
            list: self.list.clone(),
        }
    }
}

impl SchemaRules {
    /// Compiles the rules of a schema. One that cannot be compiled is left out: its definition was refused
    /// when it came, or is older than the check.
    pub(crate) fn of(schema: &Arc<Schema>) -> Self {
        Self::compile(schema, &Place::root(String::new()), &mut Findings::default()).unwrap_or_default()
    }

    fn compile(schema: &Arc<Schema>, place: &Place, found: &mut Findings) -> Option<Self> {
        let mut node = Self::default();
        let constraints = schema.constraints.as_deref();
        let rules = constraints.map(|constraints| constraints.rules.as_slice()).unwrap_or_default();
        if !rules.is_empty() {
            let type_ = if place.is_root { type_of(schema) } else { type_at(schema, &place.name, false) };
            let times = place.times.unwrap_or_else(|| most_values(schema));
            for (index, rule) in rules.iter().enumerate() {
                let at = format!("{}.x-kubernetes-validations[{index}]", place.path);
                found.mistakes.extend(wording::check(rule, schema, &at));
                node.rules.extend(compile(rule, &type_, times, (&at, place.list.as_deref()), found));
            }
            node.type_ = Some(type_);
            node.type_name.clone_from(&schema.type_);
        }
        for (field, below) in &schema.properties {
            let place = place.below(field, &format!("properties[{field}]"), Some(1));
            node.fields.extend(Self::compile(below, &place, found).map(|below| (field.clone(), below)));
        }
        if let Some(values) = &schema.additional_properties {
            let most = constraints.and_then(|constraints| constraints.max_properties);
            let place = place.below("@values", "additionalProperties", most);
            node.values = Self::compile(values, &place, found).map(Box::new);
        }
        if let Some(items) = &schema.items {
            let most = constraints.and_then(|constraints| constraints.max_items);
            let mut below = place.below("@items", "items", most);
            if schema.list_type != Some(ListType::Map) {
                below.list.get_or_insert_with(|| place.path.clone());
            }
            node.items = Self::compile(items, &below, found).map(Box::new);
            node.list = Some(Arc::clone(schema));
        }
        let empty = node.rules.is_empty() && node.fields.is_empty() && node.values.is_none() && node.items.is_none();
        (!empty).then_some(node)
    }

    /// Every violation by an object that is valid otherwise.
    pub(crate) fn check(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        self.check_node(new, Past { old, is_told: true }, "", &mut Budget::new(BUDGET), &mut errors);
        errors
    }

    fn check_node(&self, new: &Value, past: Past<'_>, path: &str, budget: &mut Budget, errors: &mut Vec<FieldError>) {
        if new.is_null() {
            // Whether it may be null is for a rule around it to say.
            return;
        }
        if let Some(type_) = &self.type_ {
            let value = match Cel::from_json(new, type_) {
                Ok(value) => value,
                // It was of another type when it was written.
                Err(_) if past.old == Some(new) => return,
                Err(error) => return errors.push(violation(path, &self.type_name, error.to_string())),
            };
            let old = past.old.filter(|old| past.is_told && !old.is_null());
            let before = old.and_then(|old| Cel::from_json(old, type_).ok());
            for compiled in &self.rules {
                if errors.last().is_some_and(|last| last.detail == TOO_DEAR) {
                    return;
                }
                let looks_back = compiled.program.reads("oldSelf");
                // What did not change was fine, or is not this write's fault.
                if (looks_back && old.is_none() && !compiled.rule.optional_old_self)
                    || (!looks_back && past.old == Some(new))
                {
                    continue;
                }
                errors.extend(compiled.check(&self.type_name, &value, before.as_ref(), path, budget));
            }
        }
        match new {
            Value::Object(fields) => {
                for (name, rules) in &self.fields {
                    if let Some(value) = fields.get(name) {
                        rules.check_node(value, past.field(name), &join(path, name), budget, errors);
                    }
                }
                if let Some(rules) = &self.values {
                    for (name, value) in fields {
                        let at = format!("{path}[{name}]");
                        rules.check_node(value, past.field(name), &at, budget, errors);
                    }
                }
            }
            Value::Array(items) => {
                let (Some(rules), Some(list)) = (&self.items, &self.list) else { return };
                let before = list.items_before(items, past.old);
                let is_told = past.is_told && list.list_type == Some(ListType::Map);
                for (index, item) in items.iter().enumerate() {
                    let past = Past { old: before.of(index, item), is_told };
                    rules.check_node(item, past, &format!("{path}[{index}]"), budget, errors);
                }
            }
            _ => {}
        }
    }
}

impl<'a> Past<'a> {
    fn field(self, name: &str) -> Self {
        Self { old: self.old.and_then(|old| old.get(name)), ..self }
    }
}

impl Compiled {
    fn check(
        &self,
        type_name: &str,
        value: &Cel<'_>,
        before: Option<&Cel<'_>>,
        path: &str,
        budget: &mut Budget,
    ) -> Option<FieldError> {
        let mut variables = vec![("self", value.clone())];
        if self.rule.optional_old_self {
            variables.push(("oldSelf", Cel::Optional(before.cloned().map(Arc::new))));
        } else if let Some(before) = before {
            variables.push(("oldSelf", before.clone()));
        }
        let (text, message) = (self.rule.rule.trim(), self.rule.message.trim());
        match self.program.evaluate(&variables, budget) {
            Ok(result) if result.as_bool() == Some(true) => return None,
            Ok(_) => {}
            Err(Error::CostLimit) => {
                return Some(violation(path, type_name, TOO_DEAR.into()));
            }
            Err(error) => {
                let rule = if message.is_empty() { text } else { message };
                return Some(violation(path, type_name, format!("{error} evaluating rule: {rule}")));
            }
        }
        let found = violation(&format!("{path}{}", self.rule.field_path), type_name, self.message(&variables, budget));
        Some(match self.rule.reason.as_str() {
            "FieldValueRequired" => FieldError { kind: FieldErrorKind::Required, value: None, ..found },
            "FieldValueForbidden" => FieldError { kind: FieldErrorKind::Forbidden, value: None, ..found },
            "FieldValueDuplicate" => FieldError { kind: FieldErrorKind::Duplicate, detail: String::new(), ..found },
            _ => found,
        })
    }

    fn message<'v>(&self, variables: &dyn Variables<'v>, budget: &mut Budget) -> String {
        let made = self.message.as_ref().and_then(|program| program.evaluate(variables, budget).ok());
        let made = made.as_ref().and_then(Cel::as_str).map(str::trim);
        match made.filter(|text| !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n')) {
            Some(text) => text.to_owned(),
            None if !self.rule.message.is_empty() => self.rule.message.trim().to_owned(),
            None => format!("failed rule: {}", self.rule.rule.trim()),
        }
    }
}

/// What is told of a value: its type stands for it, which may be large.
fn violation(path: &str, type_name: &str, detail: String) -> FieldError {
    let field = if path.is_empty() { "<nil>" } else { path.trim_start_matches('.') };
    FieldError { kind: FieldErrorKind::Invalid, field: field.to_owned(), value: Some(type_name.into()), detail }
}

/// Compiles a rule for values of a type, of which an object has at most so many. It is at a path, maybe in a list whose
/// items nobody knows again.
fn compile(
    rule: &Rule,
    type_: &Type,
    times: u64,
    (path, list): (&str, Option<&str>),
    found: &mut Findings,
) -> Option<Compiled> {
    if rule.rule.trim().is_empty() {
        return None;
    }
    let old = if rule.optional_old_self { Type::optional(type_.clone()) } else { type_.clone() };
    let environment = Environment::new().variable("self", type_.clone()).variable("oldSelf", old);
    let mut compile = |field: &str, source: &str, wanted: &Type, times: u64| {
        let path = format!("{path}.{field}");
        let mut refuse = |kind: FieldErrorKind, detail: String| {
            let value = (kind == FieldErrorKind::Invalid).then(|| source.into());
            found.mistakes.push(FieldError { kind, field: path.clone(), value, detail });
        };
        let (what, before) = if field == "rule" { ("cel expression", "") } else { (field, "messageExpression ") };
        let program = match environment.compile(source) {
            Ok(program) => program,
            Err(issues) => {
                let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
                refuse(FieldErrorKind::Invalid, format!("{before}compilation failed: {}", issues.join("\n")));
                return None;
            }
        };
        if program.output_type() != wanted && *program.output_type() != Type::DYN {
            refuse(FieldErrorKind::Invalid, format!("{what} must evaluate to a {wanted}"));
            return None;
        }
        if let Some(list) = list.filter(|_| field == "rule" && program.reads("oldSelf")) {
            let why = "oldSelf cannot be used on the uncorrelatable portion of the schema within";
            refuse(FieldErrorKind::Invalid, format!("{why} {list}"));
        }
        // What costs too much is refused when it comes, and held to where it is stored already.
        let cost = program.estimate().max.saturating_mul(times);
        if let Some(why) = found.costs.add(field, &path, cost) {
            refuse(FieldErrorKind::Forbidden, why);
        }
        Some(program)
    };
    let program = compile("rule", &rule.rule, &Type::BOOL, times)?;
    let message = match rule.message_expression.trim() {
        "" => None,
        _ => compile("messageExpression", &rule.message_expression, &Type::STRING, 1),
    };
    if rule.optional_old_self && !program.reads("oldSelf") {
        found.mistakes.push(FieldError {
            kind: FieldErrorKind::Invalid,
            field: format!("{path}.optionalOldSelf"),
            value: Some(true.into()),
            detail: "may not be set if oldSelf is not used in rule".into(),
        });
    }
    Some(Compiled { rule: rule.clone(), program, message })
}

/// Every mistake in the rules that a CustomResourceDefinition brings. What was there before goes on.
pub(crate) fn check_definition(definition: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = mistakes(definition);
    if let Some(old) = old.filter(|_| !errors.is_empty()) {
        let before = mistakes(old);
        errors.retain(|error| !before.contains(error));
    }
    errors
}

fn mistakes(definition: &Value) -> Vec<FieldError> {
    let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
    let mut errors = Vec::new();
    for (index, version) in versions.enumerate() {
        let schema = &version["schema"]["openAPIV3Schema"];
        // Most have no rules: their schemas are not read a second time.
        if !schema.to_string().contains("x-kubernetes-validations") {
            continue;
        }
        let path = format!("spec.versions[{index}].schema.openAPIV3Schema");
        let mut found = Findings::default();
        SchemaRules::compile(&Arc::new(Schema::from_props(schema)), &Place::root(path.clone()), &mut found);
        errors.extend(found.mistakes);
        errors.extend(found.costs.too_much().into_iter().map(|(at, detail)| FieldError {
            kind: FieldErrorKind::Forbidden,
            field: if at.is_empty() { path.clone() } else { at },
            value: None,
            detail,
        }));
    }
    errors
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}
