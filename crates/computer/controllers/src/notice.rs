//! `Notice`: what a decision wants told of an object in an event.

use controller_runtime::{ApiResource, EventRecorder, EventType};
use std::sync::Arc;

/// Something to tell in an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) type_: EventType,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Notice {
    /// Good news.
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { type_: EventType::Normal, reason, message: message.into() }
    }

    /// Something that someone should look at.
    pub(crate) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { type_: EventType::Warning, reason, message: message.into() }
    }

    /// Records the event.
    pub(crate) fn tell<K: ApiResource>(self, recorder: &EventRecorder, cluster: &Arc<str>, about: &K) {
        match self.type_ {
            EventType::Normal => recorder.normal(cluster, about, self.reason, self.message),
            EventType::Warning => recorder.warning(cluster, about, self.reason, self.message),
        }
    }
}
