//! The functions of templates: Go's built-in ones and a subset of Sprig, each charged to the budget.

use super::budget::{Budget, VALUE_COST};
use super::bytes::{from_text, to_text};
use crate::assemble::decode_base64;
use crate::objects::sha256_hex;
use data_encoding::BASE64;
use gotmpl::{FuncMap, Template, TemplateError, Value};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The built-in functions whose work depends on the size of their arguments.
const METERED_BUILT_INS: &str = "eq ne lt le gt ge index slice print println printf html js urlquery";
const SPRIG_FUNCTIONS: &str = "b64enc b64dec sha256sum upper lower trim trimAll trimPrefix trimSuffix replace contains \
    hasPrefix hasSuffix quote squote indent nindent splitList join toString toJson fromJson toYaml default list dict";
/// The cost of a call, apart from its arguments and its result.
const CALL_COST: usize = 256;
/// The most padding that one verb of `printf` can produce, with the largest width and precision.
const MAX_VERB_PADDING: usize = 2 << 16;
/// The largest factor by which a verb of `printf` can expand its operand.
const MAX_VERB_EXPANSION: usize = 6;

type Result<T> = std::result::Result<T, TemplateError>;
type Implementation = fn(&str, &[Value], &Budget) -> Result<Value>;

pub(super) fn all(budget: &Arc<Budget>) -> FuncMap {
    let mut functions = FuncMap::new();
    for (names, implementation) in [(METERED_BUILT_INS, call_built_in as Implementation), (SPRIG_FUNCTIONS, call_sprig)]
    {
        for name in names.split_whitespace() {
            let budget = Arc::clone(budget);
            let function = move |arguments: &[Value]| {
                budget.charge(CALL_COST)?;
                let result = implementation(name, arguments, &budget)?;
                budget.charge_value(&result)?;
                Ok(result)
            };
            functions.insert(name.to_owned(), Arc::new(function));
        }
    }
    functions
}

/// Returns the total cost.
fn charge_arguments(arguments: &[Value], budget: &Budget) -> Result<usize> {
    arguments.iter().map(|argument| budget.charge_value(argument)).sum()
}

/// The library does not export its built-in functions, so this calls one through a template of its own.
fn call_built_in(name: &str, arguments: &[Value], budget: &Budget) -> Result<Value> {
    // `index` does not traverse its first argument, which is often all of the data.
    let cost = charge_arguments(arguments.get(usize::from(name == "index")..).unwrap_or_default(), budget)?;
    if let ("printf", Some(Value::String(format))) = (name, arguments.first()) {
        let verbs = format.matches('%').count();
        budget.require(verbs.saturating_mul(MAX_VERB_PADDING + cost * MAX_VERB_EXPANSION))?;
    }
    budget.charge(CALL_COST * (1 + arguments.len()))?;
    let operands: String = (0..arguments.len()).map(|index| format!(" (index . {index})")).collect();
    let result = Arc::new(std::sync::OnceLock::new());
    let slot = Arc::clone(&result);
    let capture = move |values: &[Value]| {
        slot.get_or_init(|| values.first().cloned().unwrap_or(Value::Nil));
        Ok(Value::from(""))
    };
    let template =
        Template::new("").func("capture", capture).parse(&["{{", name, &operands, " | capture}}"].concat())?;
    template.execute_to_string(&arguments.to_vec().into()).map_err(|_| invalid_arguments(name, budget))?;
    Ok(result.get().cloned().unwrap_or(Value::Nil))
}

fn invalid_arguments(name: &str, budget: &Budget) -> TemplateError {
    budget.fail(format!("the arguments of {name} are invalid"))
}

fn call_sprig(name: &str, arguments: &[Value], budget: &Budget) -> Result<Value> {
    use Value::{Bool, Int, List, String as Text};
    charge_arguments(arguments, budget)?;
    let invalid = || invalid_arguments(name, budget);
    let join_all = |format: &dyn Fn(String) -> String| {
        let operands = arguments.iter().filter(|argument| !matches!(argument, Value::Nil));
        Value::from(operands.map(|operand| format(to_string(operand))).collect::<Vec<_>>().join(" "))
    };
    Ok(match (name, arguments) {
        ("b64enc", [Text(text)]) => BASE64.encode(&from_text(text)).into(),
        ("b64dec", [Text(text)]) => to_text(&decode_base64(&BASE64, text.as_bytes()).ok_or_else(invalid)?).into(),
        ("sha256sum", [Text(text)]) => sha256_hex(&from_text(text)).into(),
        ("upper", [Text(text)]) => text.to_uppercase().into(),
        ("lower", [Text(text)]) => text.to_lowercase().into(),
        ("trim", [Text(text)]) => text.trim().into(),
        ("trimAll", [Text(characters), Text(text)]) => {
            let characters: std::collections::BTreeSet<char> = characters.chars().collect();
            text.trim_matches(|character| characters.contains(&character)).into()
        }
        ("trimPrefix", [Text(prefix), Text(text)]) => text.strip_prefix(&**prefix).unwrap_or(text).into(),
        ("trimSuffix", [Text(suffix), Text(text)]) => text.strip_suffix(&**suffix).unwrap_or(text).into(),
        ("replace", [Text(old), Text(new), Text(text)]) => {
            budget.require(text.matches(&**old).count().saturating_mul(new.len()))?;
            text.replace(&**old, new).into()
        }
        ("contains", [Text(part), Text(text)]) => Bool(text.contains(&**part)),
        ("hasPrefix", [Text(prefix), Text(text)]) => Bool(text.starts_with(&**prefix)),
        ("hasSuffix", [Text(suffix), Text(text)]) => Bool(text.ends_with(&**suffix)),
        ("quote", _) => join_all(&|text| Json::from(text).to_string()),
        ("squote", _) => join_all(&|text| format!("'{text}'")),
        ("indent" | "nindent", [Int(width), Text(text)]) => {
            let width = usize::try_from(*width).map_err(|_| invalid())?;
            budget.require(text.split('\n').count().saturating_mul(width))?;
            let newline = format!("\n{}", " ".repeat(width));
            let start = if name == "indent" { &newline[1..] } else { &newline };
            format!("{start}{}", text.replace('\n', &newline)).into()
        }
        ("splitList", [Text(separator), Text(text)]) => {
            let parts = || text.split(&**separator).filter(|part| !separator.is_empty() || !part.is_empty());
            budget.require(parts().count().saturating_mul(VALUE_COST))?;
            parts().map(Value::from).collect::<Vec<_>>().into()
        }
        ("join", [Text(separator), List(items)]) => {
            budget.require(items.len().saturating_mul(separator.len()))?;
            items.iter().map(to_string).collect::<Vec<_>>().join(separator).into()
        }
        ("toString", [value]) => to_string(value).into(),
        ("toJson", [value]) => to_json(value).to_string().into(),
        ("fromJson", [Text(text)]) => {
            budget.require(text.len().saturating_mul(VALUE_COST / 2))?;
            from_json(serde_json::from_str(text).map_err(|_| invalid())?)
        }
        ("toYaml", [value]) => {
            let yaml = yaml_serde::to_string(&to_json(value)).map_err(|_| invalid())?;
            yaml.strip_suffix('\n').unwrap_or(&yaml).into()
        }
        ("default", [_, value]) if value.is_truthy() => value.clone(),
        ("default", [fallback] | [fallback, _]) => fallback.clone(),
        ("list", _) => arguments.to_vec().into(),
        ("dict", _) if arguments.len().is_multiple_of(2) => {
            let fields = arguments.chunks(2).map(|pair| (to_string(&pair[0]), pair[1].clone()));
            fields.collect::<BTreeMap<String, Value>>().into()
        }
        _ => return Err(invalid()),
    })
}

fn to_string(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::Int(value) => (*value).into(),
        Value::Uint(value) => (*value).into(),
        Value::Float(value) => (*value).into(),
        Value::String(text) => (**text).into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(fields) => fields.iter().map(|(name, field)| (name.to_string(), to_json(field))).collect(),
        _ => Json::Null,
    }
}

fn from_json(json: Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => Value::Bool(value),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::Float(number.as_f64().unwrap_or_default()), Value::Int)
        }
        Json::String(text) => text.into(),
        Json::Array(items) => items.into_iter().map(from_json).collect::<Vec<_>>().into(),
        Json::Object(fields) => {
            fields.into_iter().map(|(name, field)| (name, from_json(field))).collect::<BTreeMap<String, Value>>().into()
        }
    }
}
