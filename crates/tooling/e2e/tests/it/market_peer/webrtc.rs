//! The gateway rents from the peer when its only endpoint is WebRTC, which Chromium serves.

use super::driver::{self, Peer};
use super::{request, wait_for_deletion};
use anyhow::Result;
use atproto::{Secret, Tid};
use e2e::gateway::{PASSWORD, block_on};
use e2e::market::{Account, MarketOptions, Network};
use e2e::rental::RentalEnv;
use jiff::SignedDuration;
use market::Repository;
use market_protocol::webrtc::{Answer, Offer, Session};
use market_protocol::{Record, RecordType, RecordUri};
use serde_json::json;

/// Publishes an expired offer or answer, as a crashed process would have left it.
pub(crate) fn publish_expired_signal(network: &Network, author: &Account, uri: RecordUri) -> Result<()> {
    let value = json!({"$type": uri.collection, "ciphertext": "", "createdAt": "2020-01-01T00:00:00Z"});
    let repository = Repository::password(network.local.resolver(), author.did.clone(), Secret::new(PASSWORD));
    Ok(block_on(repository.create(&Record::from_value(uri, value)?))?)
}

mod long {
    use super::*;

    #[test]
    fn the_gateway_rents_over_one_webrtc_connection_and_leaves_no_offer() -> Result<()> {
        let env = RentalEnv::on_market(Network::local()?, MarketOptions::new(0))?;
        let market = env.market()?;
        let account = driver::account(&market.network, &market.tenant)?;
        let crashed = Session::new(&market.tenant.did, &account.did, &Tid::now())?;
        publish_expired_signal(&market.network, &market.tenant, crashed.offer)?;
        let mut peer = Peer::webrtc_bidder(&market.network, &market.relay, &account)?;

        // The peer takes only offers from the event stream, so each step needs a call.
        request(&env, "vm", SignedDuration::from_hours(1))?;
        env.wait_for_phase("vm", "Starting")?;
        env.release("vm")?;
        assert_eq!(peer.call("waitUntilTerminated", "vm")?, "deleted_on_request");

        wait_for_deletion(&env, Offer::NSID)?;
        assert_eq!(account.records(Answer::NSID)?.len(), 1, "the peer keeps the answer of each connection");
        peer.teardown()?;
        env.teardown()
    }
}
