//! Limits the size of an event of the write log, whatever the client has sent.

use super::Event;
use serde_json::{Value, json};

// The limits count the bytes of a value in JSON.
const MAX_URI_BYTES: usize = 1024;
const MAX_USER_BYTES: usize = 768;
const MAX_FIELD_BYTES: usize = 256;
const MAX_ANNOTATIONS: usize = 12;
const ELLIPSIS: &str = "...";

impl Event {
    /// Shortens the event to less than 8 KiB, and removes the error message, which can quote an object's values.
    pub(in crate::filters::audit) fn shorten(&mut self) {
        truncate(&mut self.uri, MAX_URI_BYTES);
        for field in [&mut self.verb, &mut self.user_agent] {
            truncate(field, MAX_FIELD_BYTES);
        }
        if let Some(object) = &mut self.object_ref {
            let super::Reference { resource, namespace, name, api_group, api_version, subresource } = object;
            for field in [resource, namespace, name, api_group, api_version, subresource] {
                truncate(field, MAX_FIELD_BYTES);
            }
        }
        std::iter::once(&mut self.user).chain(&mut self.impersonated_user).for_each(shorten_user);
        if let Some(Value::Object(status)) = &mut self.response_status {
            status.retain(|field, _| field == "code");
        }
        while self.annotations.len() > MAX_ANNOTATIONS {
            self.annotations.pop_last();
        }
        self.annotations.values_mut().for_each(|value| truncate(value, MAX_FIELD_BYTES));
    }
}

/// Keeps only the name of a user whose description is too long.
fn shorten_user(user: &mut Value) {
    if user.to_string().len() > MAX_USER_BYTES {
        let mut name = user["username"].as_str().unwrap_or_default().to_owned();
        truncate(&mut name, MAX_FIELD_BYTES);
        *user = json!({"username": name, "groups": [ELLIPSIS]});
    }
}

/// Cuts `text` after `max_bytes` of JSON, and marks the cut.
fn truncate(text: &mut String, max_bytes: usize) {
    let mut json_bytes = 0;
    let end = text.char_indices().find(|(_, character)| {
        json_bytes += match character {
            '"' | '\\' => 2,
            '\0'..' ' => 6,
            other => other.len_utf8(),
        };
        json_bytes > max_bytes
    });
    if let Some((offset, _)) = end {
        text.truncate(offset);
        text.push_str(ELLIPSIS);
    }
}
