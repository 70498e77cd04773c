//! Delivers a notification to a webhook, for the operator and for the owners of accounts.

use anyhow::{Result, ensure};
use atproto::http::Request;
use atproto::{HttpClient, HttpOptions, Url};
use serde_json::{Value, json};
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Discord rejects a longer message.
const MAX_CONTENT_CHARS: usize = 2000;

/// A client that follows no redirect and reads no response body.
pub struct WebhookClient(HttpClient);

impl WebhookClient {
    /// The address guard admits HTTPS to public addresses, and the networks that `options` allows.
    pub fn new(options: HttpOptions) -> Self {
        Self(HttpClient::new(HttpOptions { timeout: RESPONSE_TIMEOUT, ..options }))
    }

    /// Succeeds if the webhook responds with 2xx. No error contains the URL's path or query.
    pub async fn post(&self, url: &Url, notification: &Value) -> Result<()> {
        let body = with_discord_fields(notification.clone());
        let request = Request::post(url.clone(), "application/json", format!("{body}\n"));
        let status = self.0.open(request).await?.status();
        ensure!(status.is_success(), "the webhook responded with {status}");
        Ok(())
    }
}

/// Discord shows `content` instead of `text`. The text can quote a tenant, so `@everyone` in it must notify no user.
fn with_discord_fields(mut notification: Value) -> Value {
    if let Some(text) = notification["text"].as_str() {
        let content: String = text.chars().take(MAX_CONTENT_CHARS).collect();
        notification["content"] = json!(content);
        notification["allowed_mentions"] = json!({"parse": []});
    }
    notification
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn the_address_guard_refuses_loopback_by_address_and_by_name() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = WebhookClient::new(HttpOptions::default());
        for origin in ["http://127.0.0.1", "https://127.0.0.1", "https://hooks.localhost"] {
            let url = format!("{origin}:{port}/TOKEN").parse().unwrap();
            let error = format!("{:#}", client.post(&url, &Value::Null).await.unwrap_err());
            assert!(error.contains("private addresses") && !error.contains("TOKEN"), "{error}");
        }
        assert!(listener.incoming().next().unwrap().is_err(), "the client has connected");
    }

    #[test]
    fn discord_gets_the_start_of_the_text_without_mentions() {
        let text = "é".repeat(MAX_CONTENT_CHARS + 1);
        let content = "é".repeat(MAX_CONTENT_CHARS);
        let expected = json!({"text": text, "content": content, "allowed_mentions": {"parse": []}});
        assert_eq!(with_discord_fields(json!({"text": text})), expected);
    }
}
