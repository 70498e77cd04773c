//! Named formats: `format.dns1123Label().validate(name)`.

use super::Function;
use super::cost::Cost;
use super::time::parse_timestamp;
use super::url::Url;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{Opaque, OpaqueKind, Value};
use apimachinery::validation::{dns1035_label, dns1123_label, dns1123_subdomain, label_value, qualified_name};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// A rule for texts.
#[derive(Debug)]
pub(crate) struct NamedFormat {
    name: &'static str,
    /// How long the regular expression counts that the rule stands for.
    pub(crate) pattern_size: usize,
    /// What is wrong with a text.
    check: fn(&str) -> Vec<String>,
}

macro_rules! formats {
    ($($name:literal, $pattern_size:literal, $check:expr;)*) => {
        static FORMATS: &[NamedFormat] =
            &[$(NamedFormat { name: $name, pattern_size: $pattern_size, check: $check }),*];

        pub(super) const FUNCTIONS: &[Function] = &[
            Function::new(&["format.named(string) -> optional(Format)"], Cost::Units(1), |arguments, _| {
                let [Value::String(name)] = arguments else { return Err(Error::NoSuchOverload) };
                Ok(named(name).map_or(Value::Optional(None), Value::some))
            }),
            Function::new(&["(Format).validate(string) -> optional(list(string))"], Cost::Format, validate),
            $(Function::new(&[concat!("format.", $name, "() -> Format")], Cost::Units(1), |_, _| {
                named($name).ok_or(Error::NoSuchOverload)
            }),)*
        ];
    };
}

formats! {
    "dns1123Label", 30, dns1123_label;
    "dns1123Subdomain", 60, dns1123_subdomain;
    "dns1035Label", 30, dns1035_label;
    "qualifiedName", 60, qualified_name;
    "dns1123LabelPrefix", 30, |text| dns1123_label(&stem(text));
    "dns1123SubdomainPrefix", 60, |text| dns1123_subdomain(&stem(text));
    "dns1035LabelPrefix", 30, |text| dns1035_label(&stem(text));
    "labelValue", 40, label_value;
    "uri", 128, |text| Url::parse(text).err().map(|why| why.to_string()).into_iter().collect();
    "uuid", 72, |text| complain(is_uuid(text), "does not match the UUID format");
    "byte", 80, |text| complain(BASE64_STANDARD.decode(text).is_ok(), "invalid base64");
    "date", 100, |text| complain(text.len() == 10 && parse_timestamp(text).is_some(), "invalid date");
    "datetime", 100, |text| complain(text.len() > 10 && parse_timestamp(text).is_some(), "invalid datetime");
}

fn named<'v>(name: &str) -> Option<Value<'v>> {
    let format = FORMATS.iter().find(|format| format.name == name)?;
    Some(Value::Opaque(Opaque(OpaqueKind::Format(format))))
}

fn validate<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let [Value::Opaque(Opaque(OpaqueKind::Format(format))), Value::String(text)] = arguments else {
        return Err(Error::NoSuchOverload);
    };
    let wrong = (format.check)(text);
    budget.traverse(wrong.iter().map(String::len).sum())?;
    let wrong: Vec<_> = wrong.into_iter().map(Value::from).collect();
    Ok(if wrong.is_empty() { Value::Optional(None) } else { Value::some(Value::list(wrong)) })
}

fn complain(fits: bool, wrong: &str) -> Vec<String> {
    if fits { Vec::new() } else { vec![wrong.to_owned()] }
}

/// The start of a name. Random letters follow a dash at its end.
fn stem(text: &str) -> String {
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
