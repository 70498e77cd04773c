//! Follows the event stream of one host. The cursor is committed with each event, so a restart repeats and loses none.

use super::{Relay, verify};
use crate::db::Batch;
use crate::error::{Error, Result};
use atproto::Url;
use atproto::data::Ipld;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::Call;
use axum::http::StatusCode;
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};

pub(super) const HOSTS: &str = "relay/hosts/";

/// Retries of an event whose DID or repository is unavailable, about 80 seconds in all. The event is then dropped, so
/// that one account cannot block its host. The account's next commit makes the relay download its records again.
const MAX_EVENT_RETRIES: u32 = 11;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) url: Url,
    /// The host's sequence number of the last processed event.
    pub(super) cursor: u64,
}

impl Host {
    pub(super) fn key(&self) -> String {
        format!("{HOSTS}{}", self.name)
    }
}

pub(super) async fn run(relay: &Relay, mut host: Host) {
    let mut backoff = Backoff::new(BackoffOptions::default());
    loop {
        let start = host.cursor;
        let result = follow(relay, &mut host).await;
        if host.cursor > start {
            backoff.reset();
        }
        if let (Err(error), 0) = (result, backoff.attempts()) {
            tracing::info!(host = %host.url, %error, "the relay lost its connection to a PDS and will retry");
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn follow(relay: &Relay, host: &mut Host) -> Result<()> {
    let call = Call::query("com.atproto.sync.subscribeRepos").param("cursor", host.cursor);
    let mut subscription = Subscription::open(&relay.client(&host.url), &call).await.map_err(Error::unavailable)?;
    while let Some(frame) = subscription.next().await.map_err(Error::unavailable)? {
        match frame {
            Frame::Message { kind, body } => process(relay, host, &kind, &body).await?,
            Frame::Error { error, .. } => {
                // The host has restarted its numbering. Repeated commits are recognized by their revision.
                if error == "FutureCursor" {
                    host.cursor = 0;
                }
                return Err(Error::unavailable(format!("the host sent the error {error:?}")));
            }
        }
    }
    Ok(())
}

/// Verifies and forwards one event, and advances the cursor. An invalid event is skipped. A local failure is returned.
async fn process(relay: &Relay, host: &mut Host, kind: &str, body: &Ipld) -> Result<()> {
    let Ok(Some(&Ipld::Integer(seq))) = body.get("seq") else { return Ok(()) };
    let Some(cursor) = u64::try_from(seq).ok().filter(|seq| *seq > host.cursor) else { return Ok(()) };
    let mut backoff = Backoff::new(BackoffOptions::default());
    let (mut batch, event) = loop {
        match verify::event(relay, host, kind, body).await {
            Ok(verified) => break verified,
            Err(error) if error.status == StatusCode::INTERNAL_SERVER_ERROR => return Err(error),
            Err(error) if error.status == StatusCode::BAD_GATEWAY && backoff.attempts() < MAX_EVENT_RETRIES => {
                tokio::time::sleep(backoff.next_delay()).await;
            }
            Err(error) => {
                tracing::info!(host = %host.url, cursor, %error, "the relay dropped an event");
                break (Batch::default(), None);
            }
        }
    };
    batch.put(&host.key(), &Host { cursor, ..host.clone() })?;
    relay.events.commit(batch, event.into_iter().collect()).await?;
    host.cursor = cursor;
    Ok(())
}
