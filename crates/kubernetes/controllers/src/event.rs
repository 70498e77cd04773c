//! Events that pure decision functions return for the reconciler to record.

use controller_runtime::{ApiResource, EventRecorder, EventType};
use std::sync::Arc;

/// An event that has not been recorded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedEvent {
    pub(crate) type_: EventType,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl PlannedEvent {
    /// A `Normal` event.
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { type_: EventType::Normal, reason, message: message.into() }
    }

    /// A `Warning` event.
    pub(crate) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { type_: EventType::Warning, reason, message: message.into() }
    }

    /// Records the event.
    pub(crate) fn record<K: ApiResource>(self, recorder: &EventRecorder, cluster: &Arc<str>, object: &K) {
        match self.type_ {
            EventType::Normal => recorder.normal(cluster, object, self.reason, self.message),
            EventType::Warning => recorder.warning(cluster, object, self.reason, self.message),
        }
    }
}
