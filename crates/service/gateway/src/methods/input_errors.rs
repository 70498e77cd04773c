//! The errors about a method's input. Those of serde name Rust types and no field.

use super::input_value::InputValue;
use crate::Error;
use serde::de::{self, DeserializeOwned, Expected, Unexpected};
use serde_json::Value;
use std::fmt::Display;
use std::num::NonZeroU32;

/// The reason that a part of the input cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    /// A value does not fit its type, which describes itself as `expected`.
    #[error("{message}")]
    Mismatch { message: String, expected: String },
    #[error("{0}")]
    UnknownVariant(String),
    /// The message needs no field, such as that about a cluster's name or a missing field.
    #[error("{0}")]
    Complete(String),
}

impl de::Error for Cause {
    fn custom<T: Display>(message: T) -> Self {
        Self::Complete(message.to_string())
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = if found == Unexpected::Unit { Unexpected::Other("null") } else { found };
        let message = de::value::Error::invalid_type(found, expected).to_string();
        Self::Mismatch { message, expected: expected.to_string() }
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let message = de::value::Error::invalid_value(found, expected).to_string();
        Self::Mismatch { message, expected: expected.to_string() }
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::UnknownVariant(de::value::Error::unknown_variant(variant, expected).to_string())
    }
}

pub(super) fn invalid_field(error: serde_path_to_error::Error<Cause>) -> Error {
    // The fields of a flattened struct have no path.
    let path = error.path();
    let field = if path.iter().next().is_none() { "a field".to_owned() } else { path.to_string() };
    Error::invalid(match error.into_inner() {
        Cause::Mismatch { message, expected } => match allowed_values(&expected) {
            Some(values) => format!("{field} must be {values}"),
            None => format!("{field}: {message}"),
        },
        // Clients recognize the start of this message.
        Cause::UnknownVariant(message) => format!("{message} in {field}"),
        Cause::Complete(message) => message,
    })
}

/// Names the values of the boolean or integer type that describes itself as `expected`.
fn allowed_values(expected: &str) -> Option<String> {
    if is_description_of::<bool>(expected) {
        return Some("true or false".to_owned());
    }
    let integers: [(bool, i64, u64); 8] = [
        (is_description_of::<u8>(expected), 0, u8::MAX.into()),
        (is_description_of::<u16>(expected), 0, u16::MAX.into()),
        (is_description_of::<u32>(expected), 0, u32::MAX.into()),
        (is_description_of::<u64>(expected), 0, u64::MAX),
        (is_description_of::<usize>(expected), 0, usize::MAX as u64),
        (is_description_of::<NonZeroU32>(expected), 1, u32::MAX.into()),
        (is_description_of::<i32>(expected), i32::MIN.into(), i32::MAX as u64),
        (is_description_of::<i64>(expected), i64::MIN, i64::MAX as u64),
    ];
    let (_, min, max) = integers.into_iter().find(|(is_expected, ..)| *is_expected)?;
    Some(format!("a whole number from {min} to {max}"))
}

/// Serde identifies a type only by its description. This asks `T` for its own, and so depends on no wording.
fn is_description_of<T: DeserializeOwned>(description: &str) -> bool {
    let refusal = T::deserialize(InputValue::Json(Value::Null));
    matches!(refusal, Err(Cause::Mismatch { expected, .. }) if expected == description)
}

#[cfg(test)]
mod tests {
    use crate::methods::Input;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Mode {
        Off,
        Port(u16),
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Flattened {
        replicas: Option<u8>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Request {
        name: String,
        keep: Option<u32>,
        offset: i32,
        all: bool,
        mode: Option<Mode>,
        ports: BTreeMap<u16, Vec<Mode>>,
        #[serde(flatten)]
        flattened: Flattened,
    }

    fn json(body: &'static str) -> Input {
        Input::Json(body.into())
    }

    fn query(parameters: &str) -> Input {
        Input::Query(parameters.to_owned())
    }

    #[test]
    fn a_query_and_a_body_decode_alike() {
        let mut expected = Request {
            name: "1 2".to_owned(),
            keep: Some(3),
            offset: -4,
            all: true,
            mode: Some(Mode::Off),
            ..Request::default()
        };
        assert_eq!(query("name=1+2&keep=3&offset=-4&all=true&mode=Off&x=").parse::<Request>().unwrap(), expected);
        expected.ports.insert(80, vec![Mode::Port(8080)]);
        let body = r#"{"name": "1 2", "keep": 3, "offset": -4, "all": true, "mode": "Off", "replicas": null,
            "ports": {"80": [{"Port": 8080}]}}"#;
        assert_eq!(json(body).parse::<Request>().unwrap(), expected);
    }

    #[test]
    fn a_list_of_pairs_keeps_repeated_parameters() {
        let pairs: Vec<(String, String)> = query("a=2&a=1").parse().unwrap();
        assert_eq!(pairs, ["2", "1"].map(|value| ("a".to_owned(), value.to_owned())));
    }

    #[test]
    fn an_error_names_the_field_and_its_values() {
        let keep = "keep must be a whole number from 0 to 4294967295";
        for (input, expected) in [
            (json(r#"{"keep": -1}"#), keep),
            (json(r#"{"keep": 1.5}"#), keep),
            (json(r#"{"keep": "1"}"#), keep),
            (query("keep=4294967296"), keep),
            (query("keep="), keep),
            (query("offset=x"), "offset must be a whole number from -2147483648 to 2147483647"),
            (query("all=1"), "all must be true or false"),
            (json(r#"{"replicas": 256}"#), "a field must be a whole number from 0 to 255"),
            (json(r#"{"name": null}"#), "name: invalid type: null, expected a string"),
            (json(r#"{"ports": null}"#), "ports: invalid type: null, expected a map"),
            (query("mode=On"), "unknown variant `On`, expected `Off` or `Port` in mode"),
            (query("name=a&name=b"), "duplicate field `name`"),
        ] {
            assert_eq!(input.parse::<Request>().unwrap_err().message, expected);
        }
    }
}
