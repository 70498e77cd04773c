//! Contracts that end without a release by their owner: at their expiry, with the renter's account, or through kubectl.

use crate::fixture::{Fixture, Running, until};
use anyhow::{Context, Result};
use atproto_server::{AccountState, LocalNetwork};
use controller_runtime::{DeleteOptions, Patch};
use jiff::SignedDuration;
use market::{Bidder, ErrorKind, Kind, Network, Requester};
use market_protocol::records::Accept;
use market_protocol::requester::{Outcome, Step};
use market_protocol::{RecordUri, bidder};
use serde_json::json;

struct Market {
    fixture: Fixture,
    bidder: Running<Bidder>,
    requester: Running<Requester>,
    _endpoint: links::Endpoint,
}

impl Market {
    async fn start(configure: impl FnOnce(&mut bidder::Options)) -> Result<Self> {
        let fixture = Fixture::new().await?;
        let bidder = fixture.start_bidder(&[]).await?;
        let mut options = (*bidder.role().options()).clone();
        configure(&mut options);
        bidder.role().set_options(options);
        let _endpoint = fixture.advertise(&bidder).await?;
        let requester = fixture.start_requester(&[]).await?;
        Ok(Self { fixture, bidder, requester, _endpoint })
    }

    /// Rents a VM, and returns the address of its accept.
    async fn rent(&self, name: &str) -> Result<RecordUri> {
        self.fixture.request(&self.requester, name).await?;
        self.requester.wait_for_step(name, Step::Held).await?;
        let winner = self.requester.get(name).and_then(|contract| contract.state.winner.clone());
        Ok(winner.context("no winner")?.accept.uri)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bidder_ends_the_vm_of_a_banned_renter() -> Result<()> {
    let market = Market::start(|options| {
        options.poll_interval = SignedDuration::from_millis(100);
        options.inactive_grace_period = SignedDuration::from_millis(300);
    })
    .await?;
    let (fixture, accept) = (&market.fixture, market.rent("vm").await?);
    fixture.wait_for_vms(1).await?;
    for state in [AccountState::Deactivated, AccountState::Deleted, AccountState::Migrated, AccountState::TakenDown] {
        fixture.servers.set_account_state(&accept.repo, state).await?;
        let error = fixture.network.record(&accept).await.err().with_context(|| format!("{state:?}"))?;
        assert_eq!(error.kind, ErrorKind::Forbidden, "{state:?}: {error}");
    }
    fixture.wait_for_vms(0).await?;
    market.bidder.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accept_is_found_after_its_author_has_moved_to_another_pds() -> Result<()> {
    let market = Market::start(|_| {}).await?;
    let (servers, accept) = (&market.fixture.servers, market.rent("vm").await?);
    // This read caches the DID document that names the old PDS.
    let network = Network::new(servers.resolver(), None);
    let record = network.record(&accept).await?.context("no accept")?;
    let target = LocalNetwork::in_memory(atproto_server::Options::for_tests()).await?;
    servers.migrate_account(&accept.repo, &target).await?;
    assert_eq!(network.record(&accept).await?, Some(record));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_contract_or_setting_release_ends_it() -> Result<()> {
    let Market { fixture, requester, _endpoint, bidder: _bidder } = {
        let market = Market::start(|_| {}).await?;
        for name in ["deleted", "released", "deleted-while-stopped"] {
            market.rent(name).await?;
        }
        market
    };
    fixture.wait_for_vms(3).await?;
    let api = fixture.requester.client.dynamic(Kind::ComputeContract.api_kind());

    api.delete("", "deleted", &DeleteOptions::default()).await?;
    requester.wait_for_step("deleted", Step::Released).await?;
    until("the request for the deletion", async || Ok(requester.is_deletion_requested("deleted"))).await?;
    requester.release("deleted").await?;
    until("the object's removal", async || Ok(api.get("", "deleted").await?.is_none())).await?;
    assert_eq!(fixture.count_records::<Accept>().await?, 2);
    fixture.wait_for_vms(2).await?;

    api.patch("", "released", &Patch::Merge(json!({"spec": {"release": true}}))).await?;
    requester.wait_for_step("released", Step::Released).await?;
    assert_eq!(requester.get("released").and_then(|contract| contract.state.outcome), Some(Outcome::Complete));
    fixture.wait_for_vms(1).await?;

    requester.stop().await?;
    api.delete("", "deleted-while-stopped", &DeleteOptions::default()).await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.wait_for_vms(0).await?;
    until("the request for the deletion", async || Ok(requester.is_deletion_requested("deleted-while-stopped")))
        .await?;
    assert!(!requester.is_deletion_requested("released"));
    Ok(())
}
