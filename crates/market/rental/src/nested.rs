//! Lets a guest rent further VMs as an agent of its owner.
//!
//! The guest creates an account of its own, and reports its DID. The owner then publishes an association that is valid
//! only while the guest's contract lasts. The guest never gets the owner's credentials.
//!
//! Before it releases the VM, the service asks the guest to release its own VMs. This is called *draining*. If the
//! guest does not, their bidders notice that the association has ended.

use crate::stored::{self, StoredRental};
use crate::{ErrorKind, Options, Rentals, Request, Result, invalid};
use atproto::{Did, Url};
use ingress_relay::RelayUrl;
use jiff::{SignedDuration, Timestamp};
use market::{Repository, trust};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_services::{
    ACCOUNT_CONFIG_PATH, ASSOCIATION_FILE_NAME, AssociationConfig, RELEASE_UNIT, REQUESTER_UNIT,
};
use market_protocol::guest_tools::{CLI, REQUEST_DIRECTORY};
use market_protocol::records::guest::{R2Release, R2Released, RequesterDid};
use market_protocol::records::{Association, AssociationRequest};
use market_protocol::{RecordUri, StrongRef, rkey};
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The annotation with the guest's DID, from before the association is written until it is deleted.
pub(crate) const AGENT: &str = "rental.socialweb.computer/agent";
/// The annotation with the account that the owner has named in place of the guest's.
pub(crate) const SUBJECT: &str = "rental.socialweb.computer/subject";
/// The annotation with the time at which draining began.
pub(crate) const DRAINING_SINCE: &str = "rental.socialweb.computer/draining-since";

const DRAIN_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

const UNIT_NAME: &str = "socialweb-guest-account.service";
const SCRIPT_PATH: &str = "/usr/local/lib/nested-requester.sh";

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
    pub const PATH: &'static str = ACCOUNT_CONFIG_PATH;
}

/// Adds the service that hosts the guest's account. `sources` replace those in the options.
pub(crate) fn configure(
    config: &mut CloudConfig,
    request: &Request,
    owner: &Did,
    options: &Options,
    sources: Option<market::Sources>,
) -> Result<()> {
    let (Some(ingress_relay), Some(mut servers)) = (options.ingress_relay.clone(), options.market_servers.clone())
    else {
        return Err(invalid(
            "a VM can rent further VMs only if it is rented through a gateway that has an ingress \
                            relay (CLI: --ingress-relay)",
        ));
    };
    if let Some(sources) = sources {
        servers.relays = sources.relays;
        servers.jetstreams = sources.jetstreams;
        servers.bidders = sources.bidders;
    }
    let file = GuestAccountConfig { principal: owner.clone(), ingress_relay, servers };
    config.add_file(GuestAccountConfig::PATH, 0o644, json!(file).to_string());
    config.add_file(&format!("{REQUEST_DIRECTORY}{CLI}"), 0o644, "");
    let command = if request.nested_requester {
        add_requester(config);
        format!("{SCRIPT_PATH} account")
    } else {
        format!("/usr/local/bin/{CLI} run guest-account")
    };
    let unit = format!(
        "[Unit]\nDescription=Account with which this VM rents further VMs\nStartLimitIntervalSec=0\n\n\
         [Service]\nExecStart={command}\nRestart=always\nRestartSec=2\n"
    );
    crate::user_data::add_service(config, UNIT_NAME, &unit);
    // It starts first, so that the user's own commands can rent.
    config.prepend_command(&["systemctl", "start", "--no-block", UNIT_NAME]);
    Ok(())
}

/// Adds the units that the bidder's guest agent runs on `r2Start` and `r2Release`.
fn add_requester(config: &mut CloudConfig) {
    let settings = json!(AssociationConfig::default()).to_string();
    config.add_file(&format!("{CONFIG_DIRECTORY}/{ASSOCIATION_FILE_NAME}"), 0o644, settings);
    config.add_file(SCRIPT_PATH, 0o755, include_str!("nested/nested-requester.sh"));
    for (name, verb, settings) in
        [(REQUESTER_UNIT, "start", "RemainAfterExit=yes\nKillMode=mixed"), (RELEASE_UNIT, "release", "Type=oneshot")]
    {
        let unit = format!(
            "[Unit]\nDescription=Nested requester: {verb}\nAfter=setup-guest-binaries.service\n\n\
             [Service]\nUser=root\nExecStart={SCRIPT_PATH} {verb}\n{settings}\n"
        );
        config.add_file(&format!("/etc/systemd/system/{name}"), 0o644, unit);
    }
}

/// Returns whether an [`AssociationRequest`] is for this contract. Other implementations name it by its URI alone.
fn is_request_for(request: &Value, accept: &StrongRef) -> bool {
    let contract = &request["contract"];
    let uri = accept.uri.to_string();
    request["principal"] == accept.uri.repo.as_str()
        && (*contract == uri || (contract["uri"] == uri && contract["cid"] == accept.cid))
}

impl StoredRental {
    pub(crate) fn subject(&self) -> Option<Did> {
        self.annotation(SUBJECT)?.parse().ok()
    }

    /// Returns whether the request lets another account act for the owner.
    pub(crate) fn has_association(&self) -> bool {
        self.subject().is_some() || self.request().allow_renting
    }

    pub(crate) fn agent(&self) -> Option<Did> {
        self.annotation(AGENT)?.parse().ok()
    }

    pub(crate) fn draining_since(&self) -> Option<Timestamp> {
        self.annotation(DRAINING_SINCE)?.parse().ok()
    }

    /// Returns whether [`supervise`] has work to do, now or later.
    pub(crate) fn needs_association_task(&self) -> bool {
        self.agent().is_some() || (self.contract().outcome.is_none() && self.has_association())
    }

    fn accept(&self) -> Option<StrongRef> {
        Some(self.contract().winner.as_ref()?.accept.reference())
    }
}

/// Maintains the association of one rental, and returns when the rental has ended and the association is deleted.
pub(crate) async fn supervise(rentals: Rentals, id: String) {
    let mut task =
        Task { rentals: rentals.clone(), published_expiry: PublishedExpiry::default(), has_asked_to_drain: false };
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

/// A write that has failed may be applied after its retry, so the association is written again after this time.
const REWRITE_DELAY: Duration = Duration::from_secs(300);

#[derive(Default)]
struct PublishedExpiry {
    /// The expiry time in the published association, if it is known.
    known: Option<Timestamp>,
    rewrite_at: Option<Instant>,
}

impl PublishedExpiry {
    /// Runs `write` unless the association is known to have the time `expires_at`. Returns the time until the next call
    /// is due.
    async fn publish(&mut self, expires_at: Timestamp, write: impl Future<Output = Result<()>>) -> Result<Duration> {
        if self.rewrite_at.take_if(|time| *time <= Instant::now()).is_some() {
            self.known = None;
        }
        if self.known != Some(expires_at) {
            // A write that fails may have been applied.
            self.known = None;
            if let Err(error) = write.await {
                self.rewrite_at = Some(Instant::now() + REWRITE_DELAY);
                return Err(error);
            }
            self.known = Some(expires_at);
        }
        Ok(self.rewrite_at.map_or(Duration::MAX, |time| time.saturating_duration_since(Instant::now())))
    }
}

struct Task {
    rentals: Rentals,
    published_expiry: PublishedExpiry,
    has_asked_to_drain: bool,
}

impl Task {
    /// Performs the next action. Returns the time until another is due, unless the rental changes first.
    async fn step(&mut self, stored: &StoredRental) -> Result<Duration> {
        match (stored.agent(), stored.draining_since()) {
            (Some(agent), _) if stored.contract().outcome.is_some() => self.dissociate(stored, &agent).await?,
            (_, Some(since)) => return self.drain(stored, since).await,
            (Some(agent), None) => return self.associate(stored, &agent).await,
            (None, None) => match stored.subject() {
                Some(subject) => self.adopt_subject(stored, &subject).await?,
                None => self.verify_agent(stored).await?,
            },
        }
        Ok(Duration::MAX)
    }

    /// Stores the DID that the owner has named, once the winner can no longer be replaced.
    async fn adopt_subject(&self, stored: &StoredRental, subject: &Did) -> Result<()> {
        if stored.phase() == crate::Phase::Requesting {
            return Ok(());
        }
        self.rentals.check_subject(stored.owner(), subject).await?;
        self.rentals.contracts().annotate(stored.id(), AGENT, subject.to_string()).await
    }

    /// Stores the DID that the guest has reported, if that account confirms that it is this guest.
    async fn verify_agent(&self, stored: &StoredRental) -> Result<()> {
        let Some(RequesterDid { did }) = stored.contract().guest_events().latest() else { return Ok(()) };
        let key = rkey::subject(stored.owner()).ok_or_else(|| invalid("the owner's DID is not a valid record key"))?;
        let contracts = self.rentals.contracts();
        let record = contracts.network().record(&RecordUri::new::<AssociationRequest>(&did, key)).await?;
        let is_confirmed =
            record.zip(stored.accept()).is_some_and(|(record, accept)| is_request_for(&record.value, &accept));
        if !is_confirmed {
            return Err(invalid(format!("{did} has not requested an association for this contract")));
        }
        contracts.annotate(stored.id(), AGENT, did.to_string()).await
    }

    /// Publishes the association, and again whenever the rental's expiry time changes.
    async fn associate(&mut self, stored: &StoredRental, agent: &Did) -> Result<Duration> {
        let Some((accept, expires_at)) = stored.accept().zip(stored.expires_at()) else { return Ok(Duration::MAX) };
        let contracts = self.rentals.contracts();
        let write = async {
            let repository = contracts.repository(stored.owner()).await?;
            trust::associate_for_contract(&repository, agent, accept, expires_at).await
        };
        self.published_expiry.publish(expires_at, write).await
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
    /// Refuses an account that already has an association, which the rental would replace and then delete.
    pub(crate) async fn check_subject(&self, owner: &Did, subject: &Did) -> Result<()> {
        if subject == owner {
            return Err(invalid(format!("{subject} is your own account; associate another one")));
        }
        let key = rkey::subject(subject).ok_or_else(|| invalid(format!("{subject} is not a valid record key")))?;
        match self.contracts().network().record(&RecordUri::new::<Association>(owner, key)).await? {
            Some(_) => Err(invalid(format!("{subject} is already associated with you; remove it from the request"))),
            None => Ok(()),
        }
    }

    /// Stores the start of a release that waits for the guest to release its own VMs.
    pub(crate) async fn start_draining(&self, id: &str, reason: Option<&str>) -> Result<()> {
        if let Some(reason) = reason {
            self.contracts().annotate(id, stored::RELEASE_REASON, reason.to_owned()).await?;
        }
        self.contracts().annotate(id, DRAINING_SINCE, Timestamp::now().to_string()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_expiry_is_published_again_after_a_write_without_a_response() {
        let mut published = PublishedExpiry::default();
        let mut writes = Vec::new();
        for (second, has_response) in [(100, true), (100, true), (200, false), (100, true), (100, true)] {
            let write = async {
                writes.push(second);
                if has_response { Ok(()) } else { Err(ErrorKind::Unavailable.error("no response")) }
            };
            let result = published.publish(Timestamp::constant(second, 0), write).await;
            assert_eq!(result.is_ok(), has_response);
        }
        assert_eq!(writes, [100, 200, 100]);

        // The write without a response may be applied late.
        let expiry = Timestamp::constant(100, 0);
        assert!(published.publish(expiry, async { Ok(()) }).await.unwrap() <= REWRITE_DELAY);
        published.rewrite_at = Some(Instant::now());
        let write = async {
            writes.push(100);
            Ok(())
        };
        assert_eq!(published.publish(expiry, write).await.unwrap(), Duration::MAX);
        assert_eq!(writes, [100, 200, 100, 100]);
    }
}
