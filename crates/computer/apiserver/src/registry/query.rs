//! Query parameters and options of the verbs.

use super::definitions::Kind;
use super::keys::Place;
use super::value::Object;
use crate::request::{RequestInfo, ResourceRequest, truthy};
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use apimachinery::table::IncludeObject;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::num::{IntErrorKind, ParseIntError};
use store::Revision;

/// Which objects of a kind a list or watch is about.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    /// In this namespace.
    pub(super) namespace: Option<String>,
    labels: LabelSelector,
    fields: FieldSelector,
}

impl Selection {
    pub(super) fn parse(kind: &Kind, request: &ResourceRequest, info: &RequestInfo) -> Result<Self, ApiError> {
        let labels = LabelSelector::parse(info.query("labelSelector").unwrap_or_default())?;
        let fields = FieldSelector::parse(info.query("fieldSelector").unwrap_or_default())?;
        fields.check(&kind.selectable_fields)?;
        Ok(Self { namespace: request.namespace.clone(), labels, fields })
    }

    /// Everything of a kind, in one namespace or in all.
    pub(super) fn everything(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            labels: LabelSelector::everything(),
            fields: FieldSelector::default(),
        }
    }

    /// What has this value in a field, in one namespace.
    pub(super) fn of_field(namespace: &str, field: &str, value: &str) -> Result<Self, ApiError> {
        Self::everything(Some(namespace)).with(field, value)
    }

    /// What has this value in a label, in one namespace.
    pub(super) fn of_label(namespace: &str, label: &str, value: &str) -> Result<Self, ApiError> {
        let labels = LabelSelector::parse(&format!("{label}={value}"))?;
        Ok(Self { labels, ..Self::everything(Some(namespace)) })
    }

    /// Only the object of this name.
    pub(super) fn named(self, name: &str) -> Result<Self, ApiError> {
        self.with("metadata.name", name)
    }

    fn with(mut self, field: &str, value: &str) -> Result<Self, ApiError> {
        let others = self.fields.to_string();
        let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        let comma = if others.is_empty() { "" } else { "," };
        self.fields = FieldSelector::parse(&format!("{field}={value}{comma}{others}"))?;
        Ok(self)
    }

    /// Whether it leaves nothing out but other namespaces.
    pub(super) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// The one name that is selected, if there is one.
    pub(super) fn exact_name(&self) -> Option<&str> {
        self.fields.exact("metadata.name").filter(|name| !name.is_empty() && !name.contains('/'))
    }

    /// Whether the object is selected.
    pub(super) fn matches(&self, place: Place<'_>, object: &Object) -> bool {
        self.namespace.as_deref().is_none_or(|namespace| place.namespace == Some(namespace))
            && self.labels.matches(object)
            && self.fields.matches(|path| match path {
                "metadata.name" => Some(place.name.to_owned()),
                "metadata.namespace" => place.namespace.map(str::to_owned),
                path => object.field(path).map(str::to_owned),
            })
    }
}

/// Where a list goes on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Continue {
    /// Version of the token.
    v: String,
    /// The revision of the whole list; -1 is the newest, when that of the first part is gone.
    rv: i64,
    /// The first key that may follow, without the prefix of the kind.
    pub(super) start: String,
}

impl Continue {
    pub(super) fn new(revision: Revision, start: String) -> Self {
        Self { v: "meta.k8s.io/v1".into(), rv: i64::try_from(revision.0).unwrap_or(-1), start }
    }

    /// The revision to go on at; `None` is the newest.
    pub(super) fn revision(&self) -> Option<Revision> {
        u64::try_from(self.rv).ok().map(Revision)
    }

    /// The answer when that revision is gone: with a token for the rest as it is now.
    pub(super) fn expired(&self) -> ApiError {
        let rest = Self { rv: -1, ..self.clone() };
        let mut error = ApiError::expired(
            "The provided continue parameter is too old to display a consistent list result. You can start a new list \
             without the continue parameter, or use the continue token in this response to retrieve the remainder of \
             the results. Continuing with the provided token results in an inconsistent list - objects that were \
             created, modified, or deleted between the time the first chunk was returned and now may show up in the \
             list.",
        );
        error.continue_token = Some(rest.encode());
        error
    }

    pub(super) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(json!(self).to_string())
    }

    fn decode(token: &str) -> Result<Self, ApiError> {
        URL_SAFE_NO_PAD
            .decode(token.trim_end_matches('='))
            .ok()
            .and_then(|json| serde_json::from_slice::<Self>(&json).ok())
            .filter(|token| token.v == "meta.k8s.io/v1")
            .ok_or_else(|| {
                let why = "continue key is not valid: encoded version is unknown or damaged";
                ApiError::bad_request(format!("invalid continue token: {why}"))
            })
    }
}

/// How a list is read.
#[derive(Clone, Debug, Default)]
pub(super) struct ListOptions {
    /// At this revision; `None` is the newest.
    pub(super) at: Option<Revision>,
    /// The newest must be at least this.
    pub(super) at_least: Option<Revision>,
    /// At most this many; `None` is all.
    pub(super) limit: Option<usize>,
    /// Behind an earlier part.
    pub(super) from: Option<Continue>,
}

impl ListOptions {
    pub(super) fn parse(info: &RequestInfo) -> Result<Self, ApiError> {
        let limit = number(info, "limit")?.and_then(|limit| usize::try_from(limit).ok()).filter(|limit| *limit > 0);
        // It means nothing to a list, but must be a number all the same.
        number(info, "timeoutSeconds")?;
        let wanted = given(info, "resourceVersion");
        let matching = given(info, "resourceVersionMatch");
        let from = given(info, "continue").map(Continue::decode).transpose()?;
        if given(info, "sendInitialEvents").is_some() {
            return Err(forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
        }
        if from.is_some() {
            if wanted.is_some_and(|version| version != "0") {
                return Err(ApiError::bad_request("specifying resource version is not allowed when using continue"));
            }
            if matching.is_some() {
                return Err(match_error("resourceVersionMatch is forbidden when continue is provided"));
            }
            return Ok(Self { limit, from, ..Self::default() });
        }
        let revision = wanted.map(revision).transpose()?;
        let options = match (matching, revision) {
            (Some(_), None) => {
                return Err(match_error("resourceVersionMatch is forbidden unless resourceVersion is provided"));
            }
            (Some("Exact"), Some(Revision(0))) => {
                return Err(match_error("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\""));
            }
            (Some("Exact"), Some(revision)) => Self { at: Some(revision), limit, ..Self::default() },
            (Some("NotOlderThan"), Some(revision)) => Self { at_least: Some(revision), limit, ..Self::default() },
            (Some(other), Some(_)) => {
                let supported = "supported values: \"Exact\", \"NotOlderThan\"";
                return Err(option_error(
                    "ListOptions",
                    "resourceVersionMatch",
                    FieldErrorKind::NotSupported,
                    other,
                    supported,
                ));
            }
            // What a limited list meant before there was resourceVersionMatch.
            (None, Some(revision)) if limit.is_some() && revision.0 > 0 => {
                Self { at: Some(revision), limit, ..Self::default() }
            }
            (None, revision) => Self { at_least: revision, limit, ..Self::default() },
        };
        Ok(options)
    }
}

/// How objects of a Table are shown.
pub(super) fn include_object(info: &RequestInfo) -> Result<IncludeObject, ApiError> {
    let text = info.query("includeObject").unwrap_or_default();
    IncludeObject::parse(text)
        .ok_or_else(|| ApiError::bad_request(format!("unrecognized includeObject value: {text:?}")))
}

/// Whether the request is a dry run.
pub(super) fn dry_run(info: &RequestInfo) -> Result<bool, ApiError> {
    let mut dry = false;
    for (_, value) in info.query.iter().filter(|(key, _)| key == "dryRun") {
        check_dry_run(value)?;
        dry = true;
    }
    Ok(dry)
}

pub(super) fn check_dry_run(value: &str) -> Result<(), ApiError> {
    match value {
        "All" => Ok(()),
        other => {
            Err(option_error("Options", "dryRun", FieldErrorKind::NotSupported, other, "supported values: \"All\""))
        }
    }
}

/// What becomes of unknown and duplicate fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldValidation {
    Ignore,
    Warn,
    Strict,
}

impl FieldValidation {
    pub(super) fn parse(info: &RequestInfo) -> Result<Self, ApiError> {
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
pub(super) fn flag(info: &RequestInfo, name: &str) -> bool {
    info.query(name).is_some_and(truthy)
}

/// A parameter that is present and not empty.
pub(super) fn given<'a>(info: &'a RequestInfo, name: &str) -> Option<&'a str> {
    info.query(name).filter(|text| !text.is_empty())
}

/// Reads a resource version.
pub(super) fn revision(text: &str) -> Result<Revision, ApiError> {
    text.parse().map(Revision).map_err(|error| {
        let why = not_a_number("ParseUint", text, &error);
        let detail = format!("resourceVersion: Invalid value: {text:?}: {why}");
        ApiError::bad_request(format!("invalid resource version: {detail}"))
    })
}

/// A parameter that is a whole number.
pub(super) fn number(info: &RequestInfo, name: &str) -> Result<Option<i64>, ApiError> {
    let Some(text) = given(info, name) else { return Ok(None) };
    text.parse().map(Some).map_err(|error| ApiError::bad_request(not_a_number("ParseInt", text, &error)))
}

/// What Go says of a text that is no number.
fn not_a_number(function: &str, text: &str, error: &ParseIntError) -> String {
    let why = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {text:?}: {why}")
}

fn match_error(why: &str) -> ApiError {
    forbidden("resourceVersionMatch", why)
}

pub(super) fn forbidden(field: &str, why: &str) -> ApiError {
    let error = FieldError { kind: FieldErrorKind::Forbidden, field: field.into(), value: None, detail: why.into() };
    ApiError::invalid("meta.k8s.io", "ListOptions", "", &[error])
}

fn option_error(kind: &str, field: &str, error: FieldErrorKind, value: &str, detail: &str) -> ApiError {
    let error = FieldError { kind: error, field: field.into(), value: Some(value.into()), detail: detail.into() };
    ApiError::invalid("meta.k8s.io", kind, "", &[error])
}
