//! The values of a recipe's `[service]` that the public types cannot represent.

use super::Recipe;
use crate::config::document::Document;
use serde::Deserialize;

/// The transport as it is written in the file.
#[derive(Default, Deserialize)]
struct TransportField {
    transport: String,
}

impl Document<Recipe> {
    /// Whether `service.transport` is `rudp`, which parses as [`super::Transport::Udp`].
    pub(crate) fn uses_rudp(&self) -> bool {
        self.extension::<TransportField>(&["service"]).transport == "rudp"
    }
}
