//! Named formats: `format.dns1123Label().validate(name)`.

use super::Function;
use super::cost::Cost;
use super::time::parse_timestamp;
use super::url::Url;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{Opaque, OpaqueKind, Value};
use api_values::names::{dns1035_label, dns1123_label, dns1123_subdomain, label_value, qualified_name};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// A named string format.
#[derive(Debug)]
pub(crate) struct NamedFormat {
    name: &'static str,
    /// Length of the equivalent regular expression, for cost accounting.
    pub(crate) pattern_size: usize,
    /// Returns the validation error messages.
    check: fn(&str) -> Vec<String>,
}

macro_rules! formats {
    ($($name:literal, $pattern_size:literal, $check:expr;)*) => {
        static FORMATS: &[NamedFormat] =
            &[$(NamedFormat { name: $name, pattern_size: $pattern_size, check: $check }),*];

        pub(super) const FUNCTIONS: &[Function] = &[
            Function::new(&["format.named(string) -> optional(Format)"], Cost::Fixed(1), |arguments, _| {
                let [Value::String(name)] = arguments else { return Err(Error::NoSuchOverload) };
                Ok(find_format(name).map_or(Value::Optional(None), Value::some))
            }),
            Function::new(&["(Format).validate(string) -> optional(list(string))"], Cost::Format, validate),
            $(Function::new(&[concat!("format.", $name, "() -> Format")], Cost::Fixed(1), |_, _| {
                find_format($name).ok_or(Error::NoSuchOverload)
            }),)*
        ];
    };
}

// Name, length of the equivalent regular expression, validator.
formats! {
    "dns1123Label", 30, dns1123_label;
    "dns1123Subdomain", 60, dns1123_subdomain;
    "dns1035Label", 30, dns1035_label;
    "qualifiedName", 60, qualified_name;
    "dns1123LabelPrefix", 30, |text| dns1123_label(&mask_trailing_dash(text));
    "dns1123SubdomainPrefix", 60, |text| dns1123_subdomain(&mask_trailing_dash(text));
    "dns1035LabelPrefix", 30, |text| dns1035_label(&mask_trailing_dash(text));
    "labelValue", 40, label_value;
    "uri", 128, |text| Url::parse(text).err().map(|reason| reason.to_string()).into_iter().collect();
    "uuid", 72, |text| error_unless(is_uuid(text), "does not match the UUID format");
    "byte", 80, |text| error_unless(BASE64_STANDARD.decode(text).is_ok(), "invalid base64");
    "date", 100, |text| error_unless(text.len() == 10 && parse_timestamp(text).is_some(), "invalid date");
    "datetime", 100, |text| error_unless(text.len() > 10 && parse_timestamp(text).is_some(), "invalid datetime");
}

fn find_format<'v>(name: &str) -> Option<Value<'v>> {
    let format = FORMATS.iter().find(|format| format.name == name)?;
    Some(Value::Opaque(Opaque(OpaqueKind::Format(format))))
}

fn validate<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let [Value::Opaque(Opaque(OpaqueKind::Format(format))), Value::String(text)] = arguments else {
        return Err(Error::NoSuchOverload);
    };
    let errors = (format.check)(text);
    budget.charge_bytes(errors.iter().map(String::len).sum())?;
    let errors: Vec<_> = errors.into_iter().map(Value::from).collect();
    Ok(if errors.is_empty() { Value::Optional(None) } else { Value::some(Value::list(errors)) })
}

fn error_unless(valid: bool, message: &str) -> Vec<String> {
    if valid { Vec::new() } else { vec![message.to_owned()] }
}

/// Replaces the trailing dash of a name prefix, since a random suffix will follow it.
fn mask_trailing_dash(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(stem) if !stem.is_empty() => format!("{stem}a"),
        _ => text.to_owned(),
    }
}

/// Five groups of hexadecimal digits, whose dashes may be missing.
fn is_uuid(text: &str) -> bool {
    let mut rest = text;
    for (index, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if index > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        match rest.split_at_checked(length) {
            Some((group, after)) if group.bytes().all(|b| b.is_ascii_hexdigit()) => rest = after,
            _ => return false,
        }
    }
    rest.is_empty()
}
