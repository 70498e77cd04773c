//! Options for clients and for list, delete and patch requests.

use crate::kind::encode;
use serde::Serialize;
use serde_json::Value;
use std::time::Duration;

/// Limits of a client.
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// Timeout for the response headers and, separately, for the body.
    pub request_timeout: Duration,
    /// Maximum size of a buffered response.
    pub max_response_bytes: usize,
    /// Number of objects per page of a list.
    pub page_size: u32,
    /// The `User-Agent` header, which is also the field manager name.
    pub user_agent: &'static str,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(30),
            max_response_bytes: 64 << 20,
            page_size: 500,
            user_agent: "socialweb-computer",
        }
    }
}

/// Selectors of a list request. The default selects all objects.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// Label selector such as `app=web,tier!=db`.
    pub label_selector: String,
    /// Field selector such as `spec.nodeName=node-1`.
    pub field_selector: String,
}

impl ListOptions {
    /// Selects by labels.
    pub fn labels(selector: impl Into<String>) -> Self {
        Self { label_selector: selector.into(), ..Self::default() }
    }

    /// Selects by fields.
    pub fn fields(selector: impl Into<String>) -> Self {
        Self { field_selector: selector.into(), ..Self::default() }
    }

    /// The query parameters, each `name=value`.
    pub(crate) fn parameters(&self) -> Vec<String> {
        let mut parameters = Vec::new();
        if !self.label_selector.is_empty() {
            parameters.push(format!("labelSelector={}", encode(&self.label_selector)));
        }
        if !self.field_selector.is_empty() {
            parameters.push(format!("fieldSelector={}", encode(&self.field_selector)));
        }
        parameters
    }
}

/// `metav1.DeleteOptions`.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeleteOptions {
    /// Seconds that the object has to terminate. Zero deletes it immediately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_period_seconds: Option<i64>,
    /// How dependents are garbage collected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub propagation_policy: Option<Propagation>,
    /// Conditions that the object must meet to be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
}

impl DeleteOptions {
    /// Deletes only the object with that uid.
    pub fn of_uid(uid: impl Into<String>) -> Self {
        Self::default().with_uid(uid)
    }

    /// Adds the precondition that the object still has that uid.
    pub fn with_uid(mut self, uid: impl Into<String>) -> Self {
        self.preconditions.get_or_insert_default().uid = Some(uid.into());
        self
    }

    /// Adds the precondition that the object is still at that version.
    pub fn with_resource_version(mut self, version: impl Into<String>) -> Self {
        self.preconditions.get_or_insert_default().resource_version = Some(version.into());
        self
    }

    /// Sets the propagation policy.
    pub fn with_propagation(mut self, propagation: Propagation) -> Self {
        self.propagation_policy = Some(propagation);
        self
    }

    /// Sets the grace period.
    pub fn with_grace_period(mut self, seconds: i64) -> Self {
        self.grace_period_seconds = Some(seconds);
        self
    }
}

/// Conditions that an object must meet to be deleted.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Preconditions {
    /// The expected uid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The expected resource version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
}

/// How the dependents of a deleted object are garbage collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Propagation {
    /// The owner is deleted immediately, and its dependents afterwards.
    Background,
    /// The owner remains until its dependents are deleted.
    Foreground,
    /// The dependents remain, and their owner reference is removed.
    Orphan,
}

/// A patch document and its format.
#[derive(Clone, Debug)]
pub enum Patch {
    /// JSON Merge Patch (RFC 7386).
    Merge(Value),
    /// JSON Patch (RFC 6902).
    Json(Value),
    /// Strategic merge patch, which merges lists by their merge keys.
    Strategic(Value),
}

impl Patch {
    pub(crate) fn content_type(&self) -> &'static str {
        match self {
            Self::Merge(_) => "application/merge-patch+json",
            Self::Json(_) => "application/json-patch+json",
            Self::Strategic(_) => "application/strategic-merge-patch+json",
        }
    }

    pub(crate) fn body(&self) -> &Value {
        match self {
            Self::Merge(body) | Self::Json(body) | Self::Strategic(body) => body,
        }
    }
}
