//! Lets a guest rent further VMs as an agent of its owner.
//!
//! The guest creates an account of its own, and reports its DID. The owner then publishes an association that is valid
//! only while the guest's contract lasts. The guest never gets the owner's credentials.
//!
//! Before it releases the VM, the service asks the guest to release its own VMs. This is called *draining*. If the
//! guest does not, their bidders notice that the association has ended.

use crate::stored::{self, StoredRental};
use crate::{ErrorKind, Options, Rentals, Result, invalid};
use atproto::{Did, Url};
use ingress_relay::RelayUrl;
use jiff::{SignedDuration, Timestamp};
use market::{Repository, trust};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::records::AssociationRequest;
use market_protocol::records::guest::{R2Release, R2Released, RequesterDid};
use market_protocol::{RecordUri, StrongRef, rkey};
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

/// The annotation with the guest's DID, from before the association is written until it is deleted.
pub(crate) const AGENT: &str = "rental.socialweb.computer/agent";
/// The annotation with the time at which draining began.
pub(crate) const DRAINING_SINCE: &str = "rental.socialweb.computer/draining-since";

const DRAIN_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// An empty file with this path asks the bidder to install the program.
const PROGRAM_REQUEST_PATH: &str = "/etc/socialweb-computer/guest-tools/socialweb-computer";
const UNIT_NAME: &str = "socialweb-guest-account.service";
const UNIT: &str = "[Unit]
Description=Account with which this VM rents further VMs
StartLimitIntervalSec=0

[Service]
ExecStart=/usr/local/bin/socialweb-computer run guest-account
Restart=always
RestartSec=2
";

/// The public servers through which a guest finds bidders and resolves accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MarketServers {
    /// The PLC directory in which the guest registers its account.
    pub plc_url: Url,
    /// The PDS that resolves handles, on a network without DNS.
    pub handle_resolver: Option<Url>,
    /// The AT Protocol relays that list bidders and stream their records.
    pub relays: Vec<Url>,
    /// Jetstream servers to stream records from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// The bidders to invite if there is no AT Protocol relay.
    pub bidders: Vec<Did>,
}

/// The public file that tells a guest whose agent it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct GuestAccountConfig {
    /// The guest's owner.
    pub principal: Did,
    /// The ingress relay through which the guest serves its repository.
    pub ingress_relay: RelayUrl,
    /// The servers of the market.
    pub servers: MarketServers,
}

impl GuestAccountConfig {
    /// The path of the file in the guest.
    pub const PATH: &'static str = "/etc/socialweb-computer/guest-account.json";
}

/// Adds the service that hosts the guest's account. `sources` replace those in the options.
pub(crate) fn configure(
    config: &mut CloudConfig,
    owner: &Did,
    options: &Options,
    sources: Option<market::Sources>,
) -> Result<()> {
    let (Some(ingress_relay), Some(mut servers)) = (options.ingress_relay.clone(), options.market_servers.clone())
    else {
        return Err(invalid("a VM can rent further VMs only if it is rented through a gateway with --ingress-relay"));
    };
    if let Some(sources) = sources {
        servers.relays = sources.relays;
        servers.jetstreams = sources.jetstreams;
        servers.bidders = sources.bidders;
    }
    let file = GuestAccountConfig { principal: owner.clone(), ingress_relay, servers };
    config.add_file(GuestAccountConfig::PATH, 0o644, json!(file).to_string());
    config.add_file(PROGRAM_REQUEST_PATH, 0o644, "");
    crate::user_data::add_service(config, UNIT_NAME, UNIT);
    // It starts first, so that the user's own commands can rent.
    config.prepend_command(&["systemctl", "start", "--no-block", UNIT_NAME]);
    Ok(())
}

impl StoredRental {
    pub(crate) fn agent(&self) -> Option<Did> {
        self.annotation(AGENT)?.parse().ok()
    }

    pub(crate) fn draining_since(&self) -> Option<Timestamp> {
        self.annotation(DRAINING_SINCE)?.parse().ok()
    }

    /// Returns whether [`supervise`] has work to do, now or later.
    pub(crate) fn needs_association_task(&self) -> bool {
        self.agent().is_some() || (self.contract().outcome.is_none() && self.request().allow_renting)
    }

    fn accept(&self) -> Option<StrongRef> {
        Some(self.contract().winner.as_ref()?.accept.reference())
    }
}

/// Maintains the association of one rental, and returns when the rental has ended and the association is deleted.
pub(crate) async fn supervise(rentals: Rentals, id: String) {
    let mut task = Task { rentals: rentals.clone(), published_expiry: None, has_asked_to_drain: false };
    let mut backoff = Backoff::new(BackoffOptions::default());
    loop {
        let mut changes = rentals.changes();
        let Some(stored) = rentals.stored(&id).filter(StoredRental::needs_association_task) else { return };
        let delay = match task.step(&stored).await {
            Ok(delay) => {
                backoff.reset();
                delay
            }
            Err(error) => {
                tracing::info!(rental = id, %error, "cannot update the association of a VM; retrying");
                backoff.next_delay()
            }
        };
        let _ = timeout(delay, async { while changes.recv().await.is_ok_and(|changed| changed != id) {} }).await;
    }
}

struct Task {
    rentals: Rentals,
    published_expiry: Option<Timestamp>,
    has_asked_to_drain: bool,
}

impl Task {
    /// Performs the next action. Returns the time until another is due, unless the rental changes first.
    async fn step(&mut self, stored: &StoredRental) -> Result<Duration> {
        match (stored.agent(), stored.draining_since()) {
            (Some(agent), _) if stored.contract().outcome.is_some() => self.dissociate(stored, &agent).await?,
            (_, Some(since)) => return self.drain(stored, since).await,
            (Some(agent), None) => self.associate(stored, &agent).await?,
            (None, None) => self.verify_agent(stored).await?,
        }
        Ok(Duration::MAX)
    }

    /// Stores the DID that the guest has reported, if that account confirms that it is this guest.
    async fn verify_agent(&self, stored: &StoredRental) -> Result<()> {
        let Some(RequesterDid { did }) = stored.contract().guest_events().latest() else { return Ok(()) };
        let key = rkey::subject(stored.owner()).ok_or_else(|| invalid("the owner's DID is not a valid record key"))?;
        let contracts = self.rentals.contracts();
        let record = contracts.network().record(&RecordUri::new::<AssociationRequest>(&did, key)).await?;
        let request = record.and_then(|record| record.parse::<AssociationRequest>().ok());
        let is_confirmed = request
            .is_some_and(|request| request.principal == *stored.owner() && Some(request.contract) == stored.accept());
        if !is_confirmed {
            return Err(invalid(format!("{did} has not requested an association for this contract")));
        }
        contracts.annotate(stored.id(), AGENT, did.to_string()).await
    }

    /// Publishes the association, and again whenever the rental's expiry time changes.
    async fn associate(&mut self, stored: &StoredRental, agent: &Did) -> Result<()> {
        if let (Some(accept), Some(expires_at)) = (stored.accept(), stored.expires_at())
            && self.published_expiry != Some(expires_at)
        {
            trust::associate_for_contract(&self.repository(stored).await?, agent, accept, expires_at).await?;
            self.published_expiry = Some(expires_at);
        }
        Ok(())
    }

    async fn drain(&mut self, stored: &StoredRental, since: Timestamp) -> Result<Duration> {
        let contracts = self.rentals.contracts();
        let remaining = Duration::try_from(Timestamp::now().duration_until(since + DRAIN_TIMEOUT)).unwrap_or_default();
        let mut is_done = remaining.is_zero() || stored.contract().guest_events().latest::<R2Released>().is_some();
        if !is_done && !self.has_asked_to_drain {
            // A guest that cannot be asked must not delay its own release.
            let sent = timeout(remaining, contracts.send_guest_event(stored.id(), &R2Release {})).await;
            self.has_asked_to_drain = true;
            is_done = !matches!(sent, Ok(Ok(())));
        }
        if is_done {
            contracts.end(stored.id(), None).await?;
        }
        Ok(remaining)
    }

    async fn dissociate(&self, stored: &StoredRental, agent: &Did) -> Result<()> {
        match trust::dissociate(&self.repository(stored).await?, agent).await {
            // The owner has signed out. The records have no effect, because their contract has ended.
            Err(error) if error.kind == ErrorKind::Forbidden => {}
            result => result?,
        }
        self.rentals.contracts().annotate(stored.id(), AGENT, String::new()).await
    }

    async fn repository(&self, stored: &StoredRental) -> Result<Repository> {
        self.rentals.contracts().repository(stored.owner()).await
    }
}

impl Rentals {
    /// Stores the start of a release that waits for the guest to release its own VMs.
    pub(crate) async fn start_draining(&self, id: &str, reason: Option<&str>) -> Result<()> {
        if let Some(reason) = reason {
            self.contracts().annotate(id, stored::RELEASE_REASON, reason.to_owned()).await?;
        }
        self.contracts().annotate(id, DRAINING_SINCE, Timestamp::now().to_string()).await
    }
}
