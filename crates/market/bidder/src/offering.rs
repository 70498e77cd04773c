//! Publishes the bidder's offering and heartbeat. Requesters ignore an offering without a recent heartbeat.

use crate::{Bidder, Phase, Status};
use jiff::Timestamp;
use market::RelayRegistration;
use market_protocol::records::{Endpoint, Heartbeat, Offering, Resources};
use market_protocol::{ErrorKind, Record, RecordType, RecordUri, Result, association, rkey};
use runtime::{BoxError, Shutdown};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const RELAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RELAY_RECONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the stored offering is compared with the last one that this process has written.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Keeps the records current until the shutdown, and then withdraws the offering.
pub(crate) async fn run(bidder: Arc<Bidder>, shutdown: Shutdown) -> Result<(), BoxError> {
    shutdown.unless_triggered(publish_periodically(&bidder)).await.transpose()?;
    // If this fails, requesters notice the stale heartbeat instead.
    let _ = timeout(WITHDRAW_TIMEOUT, publish_offering(&bidder, Availability::Withdrawn, None)).await;
    Ok(())
}

async fn publish_periodically(bidder: &Bidder) -> Result<()> {
    let max_retry_delay = Heartbeat::INTERVAL.unsigned_abs();
    let registrations = bidder.options.relays.iter().cloned().map(RelayRegistration::new).collect();
    let mut published = Published { settings: None, last_write: None, registrations };
    let mut retry_delay = INITIAL_RETRY_DELAY;
    loop {
        let result = published.refresh(bidder).await;
        report(bidder, &result).await?;
        let next_checks = published.registrations.iter().map(|registration| registration.next_check() - Instant::now());
        let delay =
            if result.is_ok() { next_checks.fold(bidder.heartbeat_interval(), Duration::min) } else { retry_delay };
        retry_delay = if result.is_ok() { INITIAL_RETRY_DELAY } else { max_retry_delay.min(retry_delay * 2) };
        let is_on_link_relay = result.is_ok() && !bidder.endpoint.options().relays.is_empty();
        tokio::select! {
            _ = timeout(delay, bidder.republish.notified()) => {}
            () = until_link_relay_is_lost(bidder), if is_on_link_relay => {}
        }
    }
}

/// Ignores a short outage, because each refresh writes to the account's repository.
async fn until_link_relay_is_lost(bidder: &Bidder) {
    loop {
        bidder.endpoint.offline().await;
        tokio::time::sleep(INITIAL_RETRY_DELAY).await;
        let reconnected = timeout(RELAY_RECONNECT_TIMEOUT, bidder.endpoint.online()).await;
        if reconnected.is_err() {
            return;
        }
    }
}

/// The writes that this process has completed and does not need to repeat.
struct Published {
    /// The suspension, the capacity and the WebRTC endpoint in the published offering. `None` if it must be written.
    settings: Option<(bool, Resources, Option<Endpoint>)>,
    last_write: Option<LastWrite>,
    registrations: Vec<RelayRegistration>,
}

/// The offering that was written last. An earlier write without a response can still replace it, such as the withdrawal
/// by the previous process.
struct LastWrite {
    record: Record,
    check_at: Instant,
}

impl LastWrite {
    fn new(record: Record) -> Self {
        Self { record, check_at: Instant::now() + CHECK_INTERVAL }
    }

    /// Whether the repository has another offering. Runs `read` at most once per [`CHECK_INTERVAL`].
    async fn is_replaced(&mut self, now: Instant, read: impl Future<Output = Result<Option<Record>>>) -> bool {
        if now < self.check_at {
            return false;
        }
        self.check_at = now + CHECK_INTERVAL;
        // After a failed read, the next check decides.
        read.await.is_ok_and(|stored| stored.is_none_or(|stored| stored.value != self.record.value))
    }
}

impl Published {
    async fn refresh(&mut self, bidder: &Bidder) -> Result<()> {
        let did = bidder.repository.did();
        let has_link_relays = !bidder.endpoint.options().relays.is_empty();
        // VMs connect through the link relay too, so requesters should not select a bidder that cannot reach one.
        if has_link_relays && timeout(RELAY_CONNECT_TIMEOUT, bidder.endpoint.online()).await.is_err() {
            return Err(crate::unavailable("no link relay is reachable; check --link-relay"));
        }
        // The heartbeat comes first, so that a new offering never appears stale.
        put(bidder, &Heartbeat { offering: RecordUri::new::<Offering>(did, rkey::singleton()) }).await?;
        let webrtc = match &bidder.webrtc {
            Some(webrtc) => webrtc.endpoint().await,
            None => None,
        };
        let Status { suspended, capacity, .. } = bidder.status().await;
        let availability = if suspended { Availability::Withdrawn } else { Availability::Open };
        let settings = Some((suspended, capacity, webrtc.clone()));
        let previous = self.settings.take();
        // This write comes first, so that an unresponsive relay cannot delay it.
        if previous != settings {
            self.last_write = Some(LastWrite::new(publish_offering(bidder, availability, webrtc.clone()).await?));
        }
        let mut is_unlisted = false;
        for registration in &mut self.registrations {
            if registration.next_check() <= Instant::now() {
                is_unlisted |= registration.check(bidder.bids.network(), did).await;
            }
        }
        let uri = RecordUri::new::<Offering>(did, rkey::singleton());
        let is_replaced = match &mut self.last_write {
            Some(write) => write.is_replaced(Instant::now(), bidder.bids.network().record(&uri)).await,
            None => false,
        };
        if is_unlisted || is_replaced {
            self.last_write = Some(LastWrite::new(publish_offering(bidder, availability, webrtc).await?));
        }
        self.settings = settings;
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Availability {
    Open,
    Withdrawn,
}

async fn publish_offering(bidder: &Bidder, availability: Availability, webrtc: Option<Endpoint>) -> Result<Record> {
    let mut options = Arc::unwrap_or_clone(bidder.bids.role().options());
    options.suspended = availability == Availability::Withdrawn;
    let mut endpoints = vec![Endpoint { kind: "iroh".into(), address: bidder.endpoint.ticket().to_string() }];
    endpoints.extend(webrtc);
    put(bidder, &options.offering(endpoints, Timestamp::now())).await
}

/// Replaces the repository's only record of type `T`, and returns the new one.
async fn put<T: RecordType + Sync>(bidder: &Bidder, fields: &T) -> Result<Record> {
    let record = Record::new(bidder.repository.did(), rkey::singleton(), fields, Timestamp::now())?;
    bidder.repository.put(&record).await?;
    Ok(record)
}

/// Stores the result of a refresh in the bidder's status, and logs changes. Also updates `operators`, the accounts that
/// the bidder acts for.
async fn report(bidder: &Bidder, result: &Result<()>) -> Result<()> {
    let previous = bidder.status().await;
    let did = &previous.did;
    let expiry_warning = bidder.session_expiry.check(did).await;
    let budget_warning = bidder.bids.check_write_budget().err().map(|error| error.message);
    let (phase, message) = match (result, &previous.sign_in_url) {
        (Ok(()), _) => (Phase::Ready, expiry_warning.or(budget_warning).unwrap_or_default()),
        (Err(error), _) if error.kind != ErrorKind::Forbidden => (Phase::Unavailable, error.to_string()),
        (Err(_), Some(url)) => (Phase::SignInRequired, format!("run `bidder sign-in`, or open {url} in a browser")),
        (Err(error), None) => (Phase::SignInRequired, error.to_string()),
    };
    let chain = bidder.bids.network().evaluate(|facts| association::resolve(facts, did, Timestamp::now())).await;
    let update = bidder.update_status(|status| {
        status.phase = phase;
        status.message = message.clone();
        if let Ok(chain) = chain {
            status.operators = chain.operators.into_iter().filter(|operator| operator != did).collect();
        }
    });
    update.await?;
    if result.is_err() && message != previous.message {
        tracing::warn!(%did, "the bidder cannot publish its offering: {message}");
    } else if result.is_ok() && !matches!(previous.phase, Phase::Ready | Phase::Suspended) {
        tracing::info!(%did, suspended = previous.suspended, "the bidder is ready");
    }
    if result.is_ok() && !message.is_empty() && message != previous.message {
        tracing::warn!(%did, "{message}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[tokio::test]
    async fn an_offering_that_a_delayed_write_has_replaced_is_noticed() {
        let uri = RecordUri::new::<Offering>(&"did:web:bidder.test".parse().unwrap(), rkey::singleton());
        let record = |value: &str| Record { uri: uri.clone(), cid: String::new(), value: value.into() };
        let mut write = LastWrite::new(record("open"));
        let start = Instant::now();
        for (intervals, stored, expected) in [
            (0, Ok(Some(record("withdrawn"))), false),
            (1, Ok(Some(record("open"))), false),
            (2, Err(ErrorKind::Unavailable.error("no response")), false),
            (3, Ok(Some(record("withdrawn"))), true),
            (4, Ok(None), true),
        ] {
            let now = start + CHECK_INTERVAL * intervals;
            assert_eq!(write.is_replaced(now, ready(stored)).await, expected, "{intervals}");
        }
    }
}
