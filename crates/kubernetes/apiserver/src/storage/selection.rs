//! The parameters of a list: selectors, resource version and pagination.

use super::encoding::Object;
use super::keys::KeyParts;
use super::sharing::grants::Grant;
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use store::Revision;

/// The lifetime of a `continue` token, and the interval at which the store is compacted.
pub(crate) const HISTORY_RETENTION: Duration = Duration::from_secs(300);

/// The objects that a list or watch selects.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// `None` selects all namespaces.
    pub(crate) namespace: Option<String>,
    pub(crate) labels: LabelSelector,
    pub(crate) fields: FieldSelector,
}

impl Selection {
    /// Selects all objects, in one namespace or in all.
    pub(crate) fn everything(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            labels: LabelSelector::everything(),
            fields: FieldSelector::default(),
        }
    }

    /// Selects the objects in `namespace` whose `field` equals `value`.
    pub(crate) fn by_field(namespace: &str, field: &str, value: &str) -> Result<Self, ApiError> {
        Self::everything(Some(namespace)).with_field(field, value)
    }

    /// Selects the objects in `namespace` whose `label` equals `value`.
    pub(crate) fn by_label(namespace: &str, label: &str, value: &str) -> Result<Self, ApiError> {
        let labels = LabelSelector::parse(&format!("{label}={value}"))?;
        Ok(Self { labels, ..Self::everything(Some(namespace)) })
    }

    /// Restricts the selection to one name.
    pub(crate) fn named(self, name: &str) -> Result<Self, ApiError> {
        self.with_field("metadata.name", name)
    }

    /// Restricts the selection to the objects that a grant covers.
    pub(crate) fn within(mut self, grant: &Grant) -> Result<Self, ApiError> {
        if !grant.labels.is_empty() {
            let comma = if self.labels.is_everything() { "" } else { "," };
            self.labels = LabelSelector::parse(&format!("{}{comma}{}", grant.labels, self.labels))?;
        }
        match &grant.name {
            Some(name) => self.named(name),
            None => Ok(self),
        }
    }

    fn with_field(mut self, field: &str, value: &str) -> Result<Self, ApiError> {
        let existing_selector = self.fields.to_string();
        let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        let comma = if existing_selector.is_empty() { "" } else { "," };
        self.fields = FieldSelector::parse(&format!("{field}={value}{comma}{existing_selector}"))?;
        Ok(self)
    }

    /// Whether both the label selector and the field selector are empty.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// The name that the field selector requires, if any.
    pub(crate) fn exact_name(&self) -> Option<&str> {
        self.fields.exact("metadata.name").filter(|name| !name.is_empty() && !name.contains('/'))
    }

    /// Whether the object is selected.
    pub(crate) fn matches(&self, key_parts: KeyParts<'_>, object: &Object) -> bool {
        self.namespace.as_deref().is_none_or(|namespace| key_parts.namespace == Some(namespace))
            && self.labels.matches(object)
            && self.fields.matches(|path| match path {
                "metadata.name" => Some(key_parts.name.to_owned()),
                "metadata.namespace" => key_parts.namespace.map(str::to_owned),
                path => object.field(path).map(str::to_owned),
            })
    }
}

/// The decoded `continue` token of a paginated list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContinueToken {
    /// Version of the token.
    v: String,
    /// The revision of the list. -1 means the latest, and is used after the original revision was compacted.
    rv: i64,
    /// The first key of the next page, without the resource prefix.
    pub(crate) start: String,
    /// When the token expires, even if its revision has not been compacted.
    #[serde(default)]
    expires: Option<Timestamp>,
    /// The estimated number of objects from `start` on, if the list has counted them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remaining: Option<usize>,
}

impl ContinueToken {
    pub(crate) fn new(revision: Revision, start: String) -> Self {
        let expires = Timestamp::now().checked_add(HISTORY_RETENTION).ok();
        Self {
            v: "meta.k8s.io/v1".into(),
            rv: i64::try_from(revision.0).unwrap_or(-1),
            start,
            expires,
            remaining: None,
        }
    }

    /// The revision to read at, or `None` for the latest.
    pub(crate) fn revision(&self) -> Option<Revision> {
        u64::try_from(self.rv).ok().map(Revision)
    }

    /// A token that continues at the same key, and at the latest revision.
    pub(crate) fn at_latest(&self) -> Self {
        Self { rv: -1, expires: None, remaining: None, ..self.clone() }
    }

    /// The 410 error for a compacted revision. It includes a token that continues at the latest revision.
    pub(crate) fn expired(&self) -> ApiError {
        let mut error = ApiError::expired(
            "The provided continue parameter is too old to display a consistent list result. You can start a new list \
             without the continue parameter, or use the continue token in this response to retrieve the remainder of \
             the results. Continuing with the provided token results in an inconsistent list - objects that were \
             created, modified, or deleted between the time the first chunk was returned and now may show up in the \
             list.",
        );
        error.continue_token = Some(self.at_latest().encode());
        error
    }

    pub(crate) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(json!(self).to_string())
    }

    pub(crate) fn decode(token: &str) -> Result<Self, ApiError> {
        let token = URL_SAFE_NO_PAD
            .decode(token.trim_end_matches('='))
            .ok()
            .and_then(|json| serde_json::from_slice::<Self>(&json).ok())
            .filter(|token| token.v == "meta.k8s.io/v1")
            .ok_or_else(|| {
                let message = "continue key is not valid: encoded version is unknown or damaged";
                ApiError::bad_request(format!("invalid continue token: {message}"))
            })?;
        if token.expires.is_some_and(|expires| expires < Timestamp::now()) { Err(token.expired()) } else { Ok(token) }
    }
}

/// The consistency and pagination options of a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListOptions {
    /// The exact revision to read at. `None` means the latest.
    pub(crate) exact_revision: Option<Revision>,
    /// The minimum acceptable revision.
    pub(crate) min_revision: Option<Revision>,
    /// Maximum number of objects.
    pub(crate) limit: Option<usize>,
    /// Continues an earlier page.
    pub(crate) continue_token: Option<ContinueToken>,
    /// Whether to list only stored objects, without those of the base layer.
    pub(crate) omits_base: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_token_is_rejected_with_one_that_continues_at_the_latest_revision() {
        let mut token = ContinueToken::new(Revision(7), "next".into());
        assert_eq!(ContinueToken::decode(&token.encode()).unwrap().revision(), Some(Revision(7)));
        token.expires = token.expires.map(|expires| expires - Duration::from_secs(600));
        let error = ContinueToken::decode(&token.encode()).unwrap_err();
        let fresh = ContinueToken::decode(error.continue_token.as_deref().unwrap()).unwrap();
        assert_eq!((error.code, fresh.revision(), fresh.start.as_str()), (410, None, "next"));
    }
}
