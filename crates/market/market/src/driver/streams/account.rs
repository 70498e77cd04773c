//! Reads the event streams whose URLs a tenant has chosen. Their traffic is charged to the tenant's account.

use super::source::{Connection, Event, Source};
use crate::network::traffic::Meter;
use crate::{Network, Result};
use jiff::Timestamp;
use market_protocol::RecordUri;

/// Opens the streams of one account, which share an hourly allowance of bytes.
pub struct AccountStreams {
    network: Network,
    meter: Meter,
}

/// A connection to a tenant's stream. Dropping it closes the connection.
pub struct AccountStream(Connection);

/// An event of a stream. It is not verified.
#[derive(Debug)]
pub struct StreamEvent {
    /// The position from which a later connection can continue.
    pub cursor: u64,
    /// The time of the event, according to the stream.
    pub time: Option<Timestamp>,
    /// The records that were created, updated or deleted.
    pub changed: Vec<RecordUri>,
}

impl Network {
    /// Returns the streams of `account`. The bytes that it has already received in this hour still count.
    pub fn account_streams(&self, account: &str) -> AccountStreams {
        AccountStreams { network: self.clone(), meter: self.traffic.account_meter(account) }
    }
}

impl AccountStreams {
    /// The allowance of an account.
    pub const BYTES_PER_HOUR: usize = 64 << 20;

    /// Subscribes to the events after `cursor`, or to new events if there is none. The address guard applies.
    pub async fn connect(&self, source: &Source, collections: &[&str], cursor: Option<u64>) -> Result<AccountStream> {
        let connection = source.connect_with_meter(&self.network, self.meter.clone(), collections, cursor).await?;
        Ok(AccountStream(connection.for_tenant()))
    }

    /// Returns when the allowance is used up. The caller must then drop its connections.
    pub async fn wait_until_exceeded(&self) {
        self.meter.wait_until_exceeded(Self::BYTES_PER_HOUR).await;
    }

    /// Returns when the account may connect again.
    pub async fn wait_until_allowed(&self) {
        self.meter.wait_until_allowed(Self::BYTES_PER_HOUR).await;
    }
}

impl AccountStream {
    /// Returns the next event, or `None` if the server cannot continue from the current position. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<StreamEvent>> {
        match self.0.next().await? {
            Event::Records { cursor, time, changed, .. } => Ok(Some(StreamEvent { cursor, time, changed })),
            Event::UnknownCursor | Event::ConsumerTooSlow => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Url};
    use futures_util::FutureExt;

    #[tokio::test]
    async fn the_address_guard_and_the_allowance_apply() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url: Url = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
        let options = ResolverOptions::new(url.clone(), HandleResolution::DnsAndHttps);
        let network = Network::new(Resolver::new(HttpClient::new(HttpOptions::default()), options), None);
        for source in [Source::Firehose(url.clone()), Source::Jetstream(url)] {
            let error = network.account_streams("a").connect(&source, &[], None).await.err().unwrap();
            assert!(error.message.contains("private addresses"), "{error}");
        }

        network.account_streams("a").meter.record(AccountStreams::BYTES_PER_HOUR + 1);
        let is_exceeded = |account| network.account_streams(account).wait_until_exceeded().now_or_never().is_some();
        assert!(!is_exceeded("b"));
        assert!(is_exceeded("a"));
    }
}
