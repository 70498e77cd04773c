//! Parses the selectors and pagination parameters of list, watch and deletecollection requests.

use crate::request::query::{forbidden_option, non_empty, number, option_error, parse_resource_version};
use crate::request::{RequestInfo, ResourceRequest};
use crate::storage::Kind;
use crate::storage::selection::ContinueToken;
use crate::storage::selection::{ListOptions, Selection};
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::status::{ApiError, FieldErrorKind};
use store::Revision;

pub(super) fn selection(kind: &Kind, request: &ResourceRequest, info: &RequestInfo) -> Result<Selection, ApiError> {
    let labels = LabelSelector::parse(info.query("labelSelector").unwrap_or_default())?;
    let fields = FieldSelector::parse(info.query("fieldSelector").unwrap_or_default())?;
    fields.check(&kind.selectable_fields)?;
    let selection = Selection { namespace: request.namespace.clone(), labels, fields };
    match kind.grant() {
        Some(grant) => selection.within(&grant.grant),
        None => Ok(selection),
    }
}

pub(super) fn list_options(info: &RequestInfo) -> Result<ListOptions, ApiError> {
    let limit = number(info, "limit")?.and_then(|limit| usize::try_from(limit).ok()).filter(|limit| *limit > 0);
    // Lists ignore this parameter, but it must still be valid.
    number(info, "timeoutSeconds")?;
    let resource_version = non_empty(info, "resourceVersion");
    let version_match = non_empty(info, "resourceVersionMatch");
    let continue_token = non_empty(info, "continue").map(ContinueToken::decode).transpose()?;
    if non_empty(info, "sendInitialEvents").is_some() {
        return Err(forbidden_option("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }
    if continue_token.is_some() {
        if resource_version.is_some_and(|version| version != "0") {
            return Err(ApiError::bad_request("specifying resource version is not allowed when using continue"));
        }
        if version_match.is_some() {
            return Err(match_error("resourceVersionMatch is forbidden when continue is provided"));
        }
        return Ok(ListOptions { limit, continue_token, ..ListOptions::default() });
    }
    let revision = resource_version.map(parse_resource_version).transpose()?;
    let options = match (version_match, revision) {
        (Some(_), None) => {
            return Err(match_error("resourceVersionMatch is forbidden unless resourceVersion is provided"));
        }
        (Some("Exact"), Some(Revision(0))) => {
            return Err(match_error("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\""));
        }
        (Some("Exact"), Some(revision)) => {
            ListOptions { exact_revision: Some(revision), limit, ..ListOptions::default() }
        }
        (Some("NotOlderThan"), Some(revision)) => {
            ListOptions { min_revision: Some(revision), limit, ..ListOptions::default() }
        }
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
        // Legacy semantics: with a limit and no resourceVersionMatch, the version is exact.
        (None, Some(revision)) if limit.is_some() && revision.0 > 0 => {
            ListOptions { exact_revision: Some(revision), limit, ..ListOptions::default() }
        }
        (None, revision) => ListOptions { min_revision: revision, limit, ..ListOptions::default() },
    };
    Ok(options)
}

fn match_error(message: &str) -> ApiError {
    forbidden_option("resourceVersionMatch", message)
}
