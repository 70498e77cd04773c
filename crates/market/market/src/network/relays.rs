//! Calls AT Protocol relays: lists the accounts that have an offering, and keeps a bidder in that list.

use super::{Network, pds_url};
use crate::{Error, ErrorKind, Result, unavailable};
use atproto::http::origin;
use atproto::xrpc::{self, Call};
use atproto::{Did, HttpClient, Url};
use market_protocol::RecordType;
use market_protocol::records::Offering;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const ACCOUNTS_PER_PAGE: usize = 1000;
const MAX_PAGES: usize = 20;
const MAX_LISTED_ACCOUNTS: usize = 10_000;
/// The time limit for all pages of a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The first delay between a bidder's checks. A relay needs a moment to subscribe to a new PDS.
const INITIAL_CHECK_DELAY: Duration = Duration::from_secs(2);
/// The delay after a success or a refusal, and the maximum after failures.
const MAX_CHECK_DELAY: Duration = Duration::from_secs(6 * 3600);
/// The maximum delay while a relay is unreachable.
const MAX_OUTAGE_DELAY: Duration = Duration::from_secs(300);
/// The operator is warned about an unlisted bidder once the delay has grown to this.
const UNLISTED_WARNING_DELAY: Duration = Duration::from_secs(60);

/// The accounts that a relay lists, oldest first.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) accounts: Vec<Did>,
    /// The reason that the list is incomplete.
    pub(super) error: Option<Error>,
}

impl Network {
    /// Uses `client` for the AT Protocol relay at `url`, and for nothing else. The relay may then be on this host.
    pub fn with_own_relay(self, url: Url, client: HttpClient) -> Self {
        Self { own_relay: Some((url, client).into()), ..self }
    }

    /// Asks an AT Protocol relay to crawl the PDS of `account`. A refusal is not retryable.
    pub async fn request_crawl(&self, relay: &Url, account: &Did) -> Result<()> {
        let pds = pds_url(&self.resolver, account).await.map_err(unavailable)?;
        let call = Call::procedure("com.atproto.sync.requestCrawl").json(&json!({"hostname": pds.authority()}));
        let Err(error) = self.relay_client(relay).call_bytes(&call).await else { return Ok(()) };
        let is_refusal = matches!(status(&error), Some(400 | 401 | 403 | 404 | 405 | 501));
        let kind = if is_refusal { ErrorKind::Forbidden } else { ErrorKind::Unavailable };
        Err(kind.error(format!("the AT Protocol relay {} does not crawl {}: {error}", origin(relay), origin(&pds))))
    }

    /// Checks that an AT Protocol relay lists bidders. The error is not retryable if the relay lacks that method.
    pub async fn check_relay(&self, relay: &Url) -> Result<()> {
        self.list_page(relay, 1, None, Instant::now() + LIST_TIMEOUT).await.map(drop)
    }

    pub(super) async fn list_bidders(&self, relay: &Url) -> Listing {
        let deadline = Instant::now() + LIST_TIMEOUT;
        let mut listing = Listing::default();
        let mut cursor = None;
        for _ in 0..MAX_PAGES {
            let page = match self.list_page(relay, ACCOUNTS_PER_PAGE, cursor.as_deref(), deadline).await {
                Ok(page) => page,
                Err(error) => return Listing { error: Some(error), ..listing },
            };
            let repos = page["repos"].as_array().map(Vec::as_slice).unwrap_or_default();
            let accounts = repos.iter().filter_map(|repo| Did::deserialize(&repo["did"]).ok());
            listing.accounts.extend(accounts.take(MAX_LISTED_ACCOUNTS - listing.accounts.len()));
            cursor = page["cursor"].as_str().filter(|cursor| !cursor.is_empty()).map(String::from);
            if cursor.is_none() || repos.is_empty() || listing.accounts.len() == MAX_LISTED_ACCOUNTS {
                break;
            }
        }
        listing
    }

    async fn list_page(&self, relay: &Url, limit: usize, cursor: Option<&str>, deadline: Instant) -> Result<Value> {
        let mut call = Call::query("com.atproto.sync.listReposByCollection")
            .param("collection", Offering::NSID)
            .param("limit", limit);
        if let Some(cursor) = cursor {
            call = call.param("cursor", cursor);
        }
        let name = origin(relay);
        let cause = match timeout_at(deadline, self.relay_client(relay).call(&call)).await {
            Ok(Ok(page)) => return Ok(page),
            Ok(Err(error)) if matches!(status(&error), Some(404 | 405 | 501)) => {
                return Err(ErrorKind::InvalidRequest.error(format!(
                    "the AT Protocol relay {name} cannot list bidders, because it does not serve \
                     com.atproto.sync.listReposByCollection. Use a relay with a collection directory, or name the \
                     bidders with --market-bidder or --bidder"
                )));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".into(),
        };
        Err(ErrorKind::Unavailable.error(format!("cannot list the bidders on the AT Protocol relay {name}: {cause}")))
    }

    pub(crate) fn relay_client(&self, relay: &Url) -> xrpc::Client {
        let http = match self.own_relay.as_deref() {
            Some((url, client)) if url == relay => client,
            _ => self.resolver.http(),
        };
        xrpc::Client::new(http.clone(), relay.clone())
    }
}

fn status(error: &xrpc::Error) -> Option<u16> {
    match error {
        xrpc::Error::Status { status, .. } => Some(status.as_u16()),
        _ => None,
    }
}

/// Keeps a bidder in the list of one AT Protocol relay.
///
/// A relay's directory learns only from the commits that follow its crawl of the PDS. An older offering must therefore
/// be written again until it is listed.
#[derive(Debug)]
pub struct RelayRegistration {
    relay: Url,
    is_crawl_requested: bool,
    next_check: Instant,
    /// The delay after the next check that does not find the bidder.
    delay: Duration,
}

impl RelayRegistration {
    /// Creates a registration whose first check is due.
    pub fn new(relay: Url) -> Self {
        Self { relay, is_crawl_requested: false, next_check: Instant::now(), delay: INITIAL_CHECK_DELAY }
    }

    /// Returns the time at which the caller should call [`Self::check`].
    pub fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Requests a crawl, or looks for `bidder` in the list. Returns whether the caller must write the offering again.
    pub async fn check(&mut self, network: &Network, bidder: &Did) -> bool {
        let (delay, needs_write) = if self.is_crawl_requested {
            self.check_listing(network, bidder).await
        } else {
            (self.request_crawl(network, bidder).await, false)
        };
        self.next_check = Instant::now() + delay;
        needs_write
    }

    async fn request_crawl(&mut self, network: &Network, bidder: &Did) -> Duration {
        let Err(error) = network.request_crawl(&self.relay, bidder).await else {
            self.is_crawl_requested = true;
            return INITIAL_CHECK_DELAY;
        };
        if !error.is_retryable() {
            tracing::warn!(%error, "the relay lists this bidder only if it already knows its PDS; ask its operator");
            return MAX_CHECK_DELAY;
        }
        if self.delay == INITIAL_CHECK_DELAY {
            tracing::warn!(%error, "the relay may not list this bidder; retrying");
        }
        self.back_off(MAX_OUTAGE_DELAY)
    }

    async fn check_listing(&mut self, network: &Network, bidder: &Did) -> (Duration, bool) {
        let Listing { accounts, error } = network.list_bidders(&self.relay).await;
        if accounts.contains(bidder) {
            self.delay = INITIAL_CHECK_DELAY;
            return (MAX_CHECK_DELAY, false);
        }
        if error.as_ref().is_some_and(Error::is_retryable) {
            return (self.back_off(MAX_OUTAGE_DELAY), false);
        }
        if self.delay >= UNLISTED_WARNING_DELAY {
            let cause = error.map(|error| error.message);
            tracing::warn!(relay = %self.relay, cause, "the relay does not list this bidder, so requesters must name it");
            // The relay may have dropped the PDS.
            self.is_crawl_requested = false;
        }
        (self.back_off(MAX_CHECK_DELAY), true)
    }

    fn back_off(&mut self, limit: Duration) -> Duration {
        let delay = self.delay.min(limit);
        self.delay = (delay * 4).min(limit);
        delay
    }
}
