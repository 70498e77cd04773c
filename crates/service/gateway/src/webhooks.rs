//! The methods with which an owner names the webhook for the notifications of the account.
//!
//! The path and the query of its URL are a secret: no output, error or audit event contains them.

use crate::auth::person;
use crate::methods::tokens::describe_author;
use crate::methods::{Call, omit_nulls};
use crate::private_sites::is_refusal;
use crate::service::Gateway;
use crate::{Account, Error, ErrorKind, Result};
use async_trait::async_trait;
use atproto::{Did, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Weak};

const MAX_URL_BYTES: usize = 2048;

/// Stores the webhook of each account, and delivers notifications to it.
#[async_trait]
pub trait Webhooks: Send + Sync + 'static {
    /// Receives the check of authors when the gateway starts.
    fn connect(&self, authors: WebhookAuthors);

    /// Describes the account's webhook, if it has one.
    async fn get(&self, account: &Account) -> Result<Option<WebhookStatus>>;

    /// Sends a test notification to `url`, and fails unless it is accepted.
    async fn send_test(&self, account: &Account, url: &Url) -> Result<()>;

    /// Makes `url` the account's webhook. `author` is the user who sets it.
    async fn put(&self, account: &Account, url: &Url, author: &Did) -> Result<()>;

    /// Makes the owner the author of the account's webhook.
    async fn adopt(&self, account: &Account) -> Result<()>;

    /// Removes the account's webhook, and returns whether it had one.
    async fn delete(&self, account: &Account) -> Result<bool>;
}

impl std::fmt::Debug for dyn Webhooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Webhooks")
    }
}

/// Decides whether the webhook of a member may receive notifications. The gateway owns the webhooks, so this handle is weak.
#[derive(Clone)]
pub struct WebhookAuthors(Weak<Gateway>);

impl WebhookAuthors {
    /// Whether the member who has set the webhook of `owner` is still an administrator, and may use the gateway.
    pub async fn admits(&self, owner: &Did, author: &Did) -> Result<bool> {
        let gateway = self.0.upgrade().ok_or_else(|| ErrorKind::ClusterUnavailable.with("the gateway has stopped"))?;
        match person::check_creator(&*gateway, owner, author).await {
            Ok(()) => Ok(true),
            Err(error) if is_refusal(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

pub(crate) fn connect(gateway: &Arc<Gateway>) {
    if let Some(webhooks) = &gateway.options.webhooks {
        webhooks.connect(WebhookAuthors(Arc::downgrade(gateway)));
    }
}

/// The state of an account's webhook.
#[derive(Clone, Debug)]
pub struct WebhookStatus {
    pub(crate) origin: String,
    last_error: Option<String>,
    pub(crate) author: Option<Did>,
}

impl WebhookStatus {
    /// Describes the webhook at `url`. `last_error` is the cause if the last delivery has failed.
    pub fn new(url: &Url, last_error: Option<String>) -> Self {
        Self { origin: atproto::http::origin(url), last_error, author: None }
    }

    /// Adds the user who has set the webhook, if that is known.
    pub fn with_author(self, author: Option<Did>) -> Self {
        Self { author, ..self }
    }

    fn to_json(&self) -> Value {
        omit_nulls(json!({"origin": self.origin, "lastError": self.last_error}))
    }
}

pub(crate) fn webhooks(gateway: &Gateway) -> Result<&dyn Webhooks> {
    let webhooks = gateway.options.webhooks.as_deref();
    webhooks.ok_or_else(|| ErrorKind::MethodNotImplemented.with("this gateway sends no notifications"))
}

/// `getWebhook`.
pub(crate) async fn get(Call { caller, .. }: Call) -> Result<Value> {
    let Some(status) = webhooks(&caller.gateway)?.get(&caller.account).await? else { return Ok(json!({})) };
    let mut output = status.to_json();
    if let Some(author) = &status.author
        && *author != caller.account.did
    {
        output["author"] = describe_author(&caller, author).await?;
    }
    Ok(output)
}

/// `putWebhook`.
pub(crate) async fn put(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Input {
        url: String,
    }
    let url = parse_url(&input.parse::<Input>()?.url)?;
    let webhooks = webhooks(&caller.gateway)?;
    webhooks.send_test(&caller.account, &url).await?;
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    // The caller may have been removed during the test.
    caller.revalidate().await?;
    webhooks.put(&caller.account, &url, caller.user()).await?;
    Ok(WebhookStatus::new(&url, None).to_json())
}

/// `deleteWebhook`.
pub(crate) async fn delete(Call { caller, .. }: Call) -> Result<Value> {
    Ok(json!({"deleted": webhooks(&caller.gateway)?.delete(&caller.account).await?}))
}

fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(text).map_err(|error| {
        Error::invalid(format!("the webhook's URL is not valid ({error}); use one such as https://example.com/hook"))
    })?;
    if url.as_str().len() > MAX_URL_BYTES {
        return Err(Error::invalid(format!("the webhook's URL is longer than {MAX_URL_BYTES} bytes")));
    }
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Error::invalid("the webhook's URL must start with https://"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(Error::invalid("the webhook's URL cannot have a user name or a password; put a token in its path"));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_url_is_not_repeated_in_its_error() {
        for (url, expected) in [
            ("hooks/TOKEN", "is not valid"),
            ("ftp://chat.example/TOKEN", "must start with https://"),
            ("https://me:TOKEN@chat.example/", "cannot have a user name"),
            (&format!("https://chat.example/{}", "TOKEN".repeat(500)), "longer than 2048 bytes"),
        ] {
            let message = parse_url(url).unwrap_err().message;
            assert!(message.contains(expected) && !message.contains("TOKEN"), "{message}");
        }
    }
}
