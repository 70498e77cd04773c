//! Defaults and validation for ConfigMap and Secret.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::config_key_errors;
use crate::builtin::common::value::{
    bool_field, ensure_object, field_equals, is_set, map_entries, remove_field, set_default_str, str_field,
};
use crate::definition::Rules;
use crate::parse;
use crate::schema::{decode_bytes, describe_go_value};
use crate::status::FieldError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

pub(crate) const CONFIG_MAP: Rules = Rules { default: None, prepare: None, validate: Some(validate_config_map) };
pub(crate) const SECRET: Rules =
    Rules { default: Some(default_secret), prepare: None, validate: Some(validate_secret) };

/// Maximum total size of the values in a ConfigMap or Secret.
const MAX_DATA_BYTES: usize = 1024 * 1024;

fn default_secret(secret: &mut Value) {
    set_default_str(secret, "type", "Opaque");
    merge_string_data(secret);
}

/// Merges the write-only `stringData` into `data`, so that the writer becomes the field manager of `data`.
fn merge_string_data(secret: &mut Value) {
    let Some(Value::Object(string_data)) = secret.as_object_mut().and_then(|secret| secret.remove("stringData")) else {
        return;
    };
    if let Some(data) = ensure_object(secret, "data") {
        for (key, value) in string_data {
            if let Some(text) = value.as_str() {
                data.insert(key, STANDARD.encode(text).into());
            }
        }
    }
    if secret.get("data").and_then(Value::as_object).is_some_and(serde_json::Map::is_empty) {
        remove_field(secret, "data");
    }
}

fn validate_config_map(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut total_bytes = 0;
    for (key, value) in map_entries(new, "data") {
        errors.add_messages(&format!("data[{key}]"), key, config_key_errors(key));
        if new["binaryData"].get(key).is_some() {
            errors.invalid(&format!("data[{key}]"), key.as_str(), "duplicate of key present in binaryData");
        }
        total_bytes += value.as_str().map_or(0, str::len);
    }
    for (key, value) in map_entries(new, "binaryData") {
        errors.add_messages(&format!("binaryData[{key}]"), key, config_key_errors(key));
        total_bytes += validate_base64(&mut errors, &format!("binaryData[{key}]"), value);
    }
    if total_bytes > MAX_DATA_BYTES {
        // Upstream uses `[]` as the path of the whole object.
        errors.too_long("[]", MAX_DATA_BYTES);
    }
    validate_immutable(&mut errors, new, old, &["data", "binaryData"], "field is immutable when `immutable` is set");
    errors.finish()
}

fn validate_secret(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut total_bytes = 0;
    for (key, value) in map_entries(new, "data") {
        errors.add_messages(&format!("data[{key}]"), key, config_key_errors(key));
        total_bytes += validate_base64(&mut errors, &format!("data[{key}]"), value);
    }
    if total_bytes > MAX_DATA_BYTES {
        errors.too_long("data", MAX_DATA_BYTES);
    }
    let required_keys: &[&str] = match str_field(new, "type") {
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/ssh-auth" => &["ssh-privatekey"],
        _ => &[],
    };
    let data = &new["data"];
    for key in required_keys {
        let field = format!("data[{key}]");
        match data.get(key).and_then(Value::as_str) {
            None => errors.required(&field, ""),
            Some("") if *key == "ssh-privatekey" => errors.required(&field, ""),
            Some(value) if key.starts_with(".docker") => {
                if let Some(message) = json_object_error(value) {
                    errors.invalid(&field, "<secret contents redacted>", message);
                }
            }
            Some(_) => {}
        }
    }
    if str_field(new, "type") == "kubernetes.io/basic-auth" && !is_set(data, "username") && !is_set(data, "password") {
        errors.required("data[username]", "");
        errors.required("data[password]", "");
    }
    let account_annotation = "kubernetes.io/service-account.name";
    if str_field(new, "type") == "kubernetes.io/service-account-token"
        && str_field(&new["metadata"]["annotations"], account_annotation).is_empty()
    {
        errors.required(&format!("metadata.annotations[{account_annotation}]"), "");
    }
    if let Some(old) = old {
        errors.check_immutable("type", new, old, "type");
    }
    validate_immutable(&mut errors, new, old, &["data"], "field is immutable when `immutable` is set");
    errors.finish()
}

/// Returns Go's error if the decoded field is not a JSON object. Invalid base64 is reported separately.
fn json_object_error(field: &str) -> Option<String> {
    match parse::value(&decode_bytes(field)?) {
        Err(message) => Some(message),
        Ok((Value::Object(_) | Value::Null, _)) => None,
        Ok((other, _)) => {
            let go_type = describe_go_value(&other, false);
            Some(format!("json: cannot unmarshal {go_type} into Go value of type map[string]interface {{}}"))
        }
    }
}

/// Once `immutable` is set, neither it nor `fields` can change.
fn validate_immutable(errors: &mut Errors, new: &Value, old: Option<&Value>, fields: &[&str], detail: &str) {
    let Some(old) = old.filter(|old| bool_field(old, "immutable")) else {
        return;
    };
    if !bool_field(new, "immutable") {
        errors.forbidden("immutable", detail);
    }
    for field in fields.iter().filter(|field| !field_equals(new, old, field)) {
        errors.forbidden(field, detail);
    }
}

/// Validates base64 and returns the decoded length.
fn validate_base64(errors: &mut Errors, path: &str, value: &Value) -> usize {
    let text = value.as_str().unwrap_or_default();
    let bytes = decode_bytes(text);
    if bytes.is_none() {
        errors.invalid(path, text, "must be base64 encoded");
    }
    bytes.map_or(0, |bytes| bytes.len())
}

#[cfg(test)]
mod tests;
