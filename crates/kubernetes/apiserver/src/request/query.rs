//! Parses the query parameters that several verbs share.

use super::{RequestInfo, is_truthy};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use apimachinery::table::IncludeObject;
use std::num::{IntErrorKind, ParseIntError};
use store::Revision;
use store::shards::ShardMask;

/// Parses `includeObject`, which controls the objects in the rows of a Table.
pub(crate) fn include_object(info: &RequestInfo) -> Result<IncludeObject, ApiError> {
    let text = info.query("includeObject").unwrap_or_default();
    IncludeObject::parse(text)
        .ok_or_else(|| ApiError::bad_request(format!("unrecognized includeObject value: {text:?}")))
}

/// Whether the request is a dry run.
pub(crate) fn dry_run(info: &RequestInfo) -> Result<bool, ApiError> {
    let mut is_dry_run = false;
    for (_, value) in info.query.iter().filter(|(key, _)| key == "dryRun") {
        check_dry_run(value)?;
        is_dry_run = true;
    }
    Ok(is_dry_run)
}

pub(crate) fn check_dry_run(value: &str) -> Result<(), ApiError> {
    match value {
        "All" => Ok(()),
        other => {
            Err(option_error("Options", "dryRun", FieldErrorKind::NotSupported, other, "supported values: \"All\""))
        }
    }
}

/// How unknown and duplicate fields are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    Ignore,
    Warn,
    Strict,
}

impl FieldValidation {
    pub(crate) fn parse(info: &RequestInfo) -> Result<Self, ApiError> {
        match info.query("fieldValidation").unwrap_or_default() {
            "" | "Warn" => Ok(Self::Warn),
            "Ignore" => Ok(Self::Ignore),
            "Strict" => Ok(Self::Strict),
            other => {
                let supported = "supported values: \"Ignore\", \"Strict\", \"Warn\"";
                Err(option_error("Options", "fieldValidation", FieldErrorKind::NotSupported, other, supported))
            }
        }
    }
}

/// A boolean parameter.
pub(crate) fn flag(info: &RequestInfo, name: &str) -> bool {
    info.query(name).is_some_and(is_truthy)
}

/// A parameter that is present and not empty.
pub(crate) fn non_empty<'a>(info: &'a RequestInfo, name: &str) -> Option<&'a str> {
    info.query(name).filter(|text| !text.is_empty())
}

/// Parses a resource version.
pub(crate) fn parse_resource_version(text: &str) -> Result<Revision, ApiError> {
    text.parse().map(Revision).map_err(|error| {
        let message = integer_error_message("ParseUint", text, &error);
        let detail = format!("resourceVersion: Invalid value: {text:?}: {message}");
        ApiError::bad_request(format!("invalid resource version: {detail}"))
    })
}

/// Parses `shardMask`, with which a replica's informers limit a watch of all clusters to its own.
pub(crate) fn shard_mask(info: &RequestInfo) -> Result<Option<ShardMask>, ApiError> {
    let Some(text) = non_empty(info, "shardMask") else { return Ok(None) };
    match u64::from_str_radix(text, 16) {
        Ok(mask) => Ok(Some(ShardMask(mask))),
        Err(_) => Err(ApiError::bad_request(format!("shardMask must be a hexadecimal number of 64 bits: {text:?}"))),
    }
}

/// An integer parameter.
pub(crate) fn number(info: &RequestInfo, name: &str) -> Result<Option<i64>, ApiError> {
    let Some(text) = non_empty(info, name) else { return Ok(None) };
    text.parse().map(Some).map_err(|error| ApiError::bad_request(integer_error_message("ParseInt", text, &error)))
}

/// Formats an integer parse error like Go's `strconv`.
fn integer_error_message(function: &str, text: &str, error: &ParseIntError) -> String {
    let message = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {text:?}: {message}")
}

pub(crate) fn forbidden_option(field: &str, message: &str) -> ApiError {
    let error =
        FieldError { kind: FieldErrorKind::Forbidden, field: field.into(), value: None, detail: message.into() };
    ApiError::invalid("meta.k8s.io", "ListOptions", "", &[error])
}

pub(crate) fn option_error(kind: &str, field: &str, error: FieldErrorKind, value: &str, detail: &str) -> ApiError {
    let error = FieldError { kind: error, field: field.into(), value: Some(value.into()), detail: detail.into() };
    ApiError::invalid("meta.k8s.io", kind, "", &[error])
}
