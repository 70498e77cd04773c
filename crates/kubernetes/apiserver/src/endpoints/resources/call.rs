//! The request that resource handlers receive, with methods to decode its body and its field manager.

use crate::admission::RequestScope;
use crate::concurrency::budget::request::RequestBudget;
use crate::registry::Registry;
use crate::registry::input::{self, Input};
use crate::request::media_type;
use crate::request::query::{self, FieldValidation};
use crate::storage::decoded::{COPIES_PER_WRITE, value_bytes};
use crate::storage::encoding::Stored;
use crate::storage::{Target, store_error};
use apimachinery::managed::{Manager, Operation};
use apimachinery::parse;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use serde_json::Value;

/// Maximum length of a field manager name, from `metav1.CreateOptions`.
const MAX_MANAGER_BYTES: usize = 128;

/// The number of body bytes that an error message quotes.
const EXCERPT_BYTES: usize = 30;

/// An HTTP request for one kind in one cluster. Dereferences to its [`RequestScope`].
pub(super) struct ResourceCall<'a> {
    pub(super) registry: &'a Registry,
    pub(super) scope: RequestScope<'a>,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: &'a Bytes,
}

impl<'a> std::ops::Deref for ResourceCall<'a> {
    type Target = RequestScope<'a>;

    fn deref(&self) -> &Self::Target {
        &self.scope
    }
}

impl ResourceCall<'_> {
    /// Decodes the body as an object of the request's kind.
    pub(super) fn read_object(&self) -> Result<Input, ApiError> {
        let validation = FieldValidation::parse(self.info)?;
        let (object, duplicates) = self.parse_body(&self.kind.gvk.kind)?;
        input::decode(self.kind, object, &duplicates, validation)
    }

    /// Parses the body, which has already been converted to JSON. Also returns the paths of duplicate fields.
    pub(super) fn parse_body(&self, kind: &str) -> Result<(Value, Vec<String>), ApiError> {
        self.check_size()?;
        let unrecognized = |message: String| {
            ApiError::bad_request(format!(
                "the object provided is unrecognized (must be of type {kind}): {message} ({})",
                body_excerpt(self.body)
            ))
        };
        match media_type(self.headers).as_str() {
            "" | "application/json" => parse::strict(self.body).map_err(unrecognized),
            _ => Err(ApiError::unsupported_media_type(&["application/json", "application/yaml"])),
        }
    }

    /// Charges the decoded copies of the stored object that a write changes. A small request can change a large object.
    pub(super) async fn reserve_stored(&self, target: &Target<'_>) -> Result<(), ApiError> {
        let Some(budget) = RequestBudget::current() else { return Ok(()) };
        let entry = self.registry.store().get(&target.key(), None).await.map_err(store_error)?;
        let object = entry.and_then(|entry| Stored::decode(&entry.value).ok()?.object());
        budget.reserve(COPIES_PER_WRITE * object.map_or(0, |object| value_bytes(&object.json()))).await
    }

    /// Rejects a body that exceeds the size limit.
    pub(super) fn check_size(&self) -> Result<(), ApiError> {
        let max_bytes = self.registry.options().max_body_bytes;
        if self.body.len() > max_bytes { Err(ApiError::too_large(max_bytes)) } else { Ok(()) }
    }

    /// The field manager of a write other than an apply: `fieldManager`, or else the product name in `User-Agent`.
    pub(super) fn update_manager(&self) -> Result<Manager, ApiError> {
        if query::non_empty(self.info, "force").is_some() && self.info.verb == "patch" {
            return Err(self.option_error(
                "force",
                FieldErrorKind::Forbidden,
                "may not be specified for non-apply patch",
            ));
        }
        let name = match self.requested_manager()? {
            Some(name) => name.to_owned(),
            None => {
                let user_agent =
                    self.headers.get(USER_AGENT).and_then(|user_agent| user_agent.to_str().ok()).unwrap_or_default();
                let product = user_agent.split('/').next().unwrap_or_default();
                product.chars().take(MAX_MANAGER_BYTES).collect()
            }
        };
        Ok(self.manager(name, Operation::Update))
    }

    /// The field manager of a server-side apply, for which `fieldManager` is required.
    pub(super) fn apply_manager(&self) -> Result<Manager, ApiError> {
        match self.requested_manager()? {
            Some(name) => Ok(self.manager(name.to_owned(), Operation::Apply)),
            None => Err(self.option_error("fieldManager", FieldErrorKind::Required, "is required for apply patch")),
        }
    }

    fn manager(&self, name: String, operation: Operation) -> Manager {
        let subresource = self.info.resource.as_ref().and_then(|request| request.subresource.clone());
        let api_version = self.kind.gvk.api_version();
        Manager { name, operation, api_version, subresource: subresource.unwrap_or_default() }
    }

    fn requested_manager(&self) -> Result<Option<&str>, ApiError> {
        let Some(name) = query::non_empty(self.info, "fieldManager") else { return Ok(None) };
        if name.len() > MAX_MANAGER_BYTES {
            let detail = format!("may not be more than {MAX_MANAGER_BYTES} bytes");
            return Err(self.option_error("fieldManager", FieldErrorKind::TooLong, &detail));
        }
        if name.chars().any(char::is_control) {
            let error = FieldError {
                kind: FieldErrorKind::Invalid,
                field: "fieldManager".into(),
                value: Some(name.into()),
                detail: "should only contain printable characters".into(),
            };
            return Err(ApiError::invalid("meta.k8s.io", self.options_kind(), "", &[error]));
        }
        Ok(Some(name))
    }

    fn option_error(&self, field: &str, kind: FieldErrorKind, detail: &str) -> ApiError {
        let error = FieldError { kind, field: field.into(), value: None, detail: detail.into() };
        ApiError::invalid("meta.k8s.io", self.options_kind(), "", &[error])
    }

    fn options_kind(&self) -> &'static str {
        match self.info.verb.as_str() {
            "create" => "CreateOptions",
            "update" => "UpdateOptions",
            _ => "PatchOptions",
        }
    }
}

/// Returns the start of a body for use in an error message.
pub(super) fn body_excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(EXCERPT_BYTES)]).into_owned();
    match body.len() {
        0 => "empty".into(),
        length if length > EXCERPT_BYTES => format!("{text} ..."),
        _ => text,
    }
}
