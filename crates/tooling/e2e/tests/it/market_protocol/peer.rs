//! A market participant whose records and calls a test constructs, so that they can be invalid.
//!
//! A participant publishes signed records in its AT Protocol account, and *submits* them by calling the other party:
//! the host (bidder) over a peer-to-peer link, or the renter's server (gateway) over HTTP.
//!
//! An account's ID is a `Did`. A record is identified by a URI, with its author (`repo`) and key (`rkey`), and by its
//! content hash (`cid`). An `Rfp` requests a VM, and an `Accept` selects a bid for it.

use anyhow::Result;
use atproto::{Curve, Did, RecordKey, Secret, SigningKey, Tid};
use e2e::gateway::{PASSWORD, block_on};
use e2e::market::Market;
use jiff::Timestamp;
use market::{Network, Repository};
use market_protocol::outbox::Call;
use market_protocol::records::KeyBinding;
use market_protocol::{Message, MessageKind, Record, RecordType, Signer};
use serde_json::json;

pub(super) struct Peer<'a> {
    pub(super) signer: Signer,
    pub(super) repository: Repository,
    market: &'a Market,
    network: Network,
}

impl<'a> Peer<'a> {
    /// Signs in to an account, which is created if necessary, and publishes a new signing key for it.
    pub(super) fn new(market: &'a Market, handle: &str) -> Result<Self> {
        let (did, resolver) = (market.network.account(handle)?.did, market.network.local.resolver());
        let options = links::Options { relays: vec![market.relay.url.parse()?], ..links::testing::options() };
        let endpoint = block_on(links::Endpoint::bind(links::SecretKey::generate(), options))?;
        let peer = Self {
            repository: Repository::password(resolver.clone(), did.clone(), Secret::new(PASSWORD)),
            signer: Signer { did, key: SigningKey::generate(Curve::K256) },
            network: Network::new(resolver, Some(endpoint)),
            market,
        };
        peer.publish(peer.signer.key_binding(KeyBinding::REQUESTER, Timestamp::now())?)?;
        Ok(peer)
    }

    /// Signs and publishes a new record.
    pub(super) fn sign(&self, fields: &impl RecordType) -> Result<Record> {
        self.publish(self.signer.sign(new_key()?, fields, Timestamp::now())?)
    }

    /// Publishes a copy of a record with an added field, which invalidates its signature.
    pub(super) fn tamper(&self, record: &Record, note: &str) -> Result<Record> {
        let Record { mut uri, mut value, .. } = record.clone();
        (uri.rkey, value["note"]) = (new_key()?, note.into());
        self.publish(Record::from_value(uri, value)?)
    }

    pub(super) fn publish(&self, record: Record) -> Result<Record> {
        block_on(self.repository.create(&record))?;
        Ok(record)
    }

    pub(super) fn submit_to_bidder(&self, kind: MessageKind, record: &Record) -> market::Result<()> {
        self.submit(&self.market.bidders[0].account.did, None, kind, record)
    }

    /// Calls the gateway with a token that is addressed to `recipient`.
    pub(super) fn submit_to_gateway(&self, recipient: &Did, kind: MessageKind, record: &Record) -> market::Result<()> {
        self.submit(recipient, Some(self.market.gateway.url.to_string()), kind, record)
    }

    fn submit(&self, peer: &Did, callback: Option<String>, kind: MessageKind, record: &Record) -> market::Result<()> {
        let Record { uri, cid, value } = record;
        let input = match kind {
            MessageKind::Rfp => json!({"rfpUri": uri, "rfpCid": cid}),
            MessageKind::Accept => json!({"acceptUri": uri, "acceptCid": cid}),
            _ => json!({"uri": uri, "cid": cid, "record": value}),
        };
        let message =
            Message::from_call(kind, &uri.repo, input.to_string().as_bytes()).expect("the input is well-formed");
        block_on(self.network.deliver(&self.repository, &Call { peer: peer.clone(), callback, message }))
    }
}

/// Returns a unique record key.
pub(super) fn new_key() -> Result<RecordKey> {
    Ok(Tid::now().as_str().parse()?)
}
