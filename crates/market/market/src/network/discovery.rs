//! Finds the bidders that are online, among those whose offering an AT Protocol relay lists.
//!
//! Most listed offerings are abandoned. The `Directory` remembers their accounts, so that a search reads few of them.

use super::{Network, Reads, pds_url};
use crate::call_error::CallError;
use crate::{Error, ErrorKind, Result, trust};
use atproto::http::origin;
use atproto::{Did, Url};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, future};
use jiff::Timestamp;
use market_protocol::records::{Heartbeat, Offering};
use market_protocol::{Record, RecordType, RecordUri, rkey};
use runtime::{Rate, RateLimiter};
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

const MAX_ONLINE_BIDDERS: usize = 64;
/// An auction invites this many bidders. In a longer list, the order matters.
const MAX_INVITATIONS: usize = 32;
const CONCURRENT_CHECKS: usize = 128;
/// The time limit for all checks of a search. The next search continues with the accounts that remain.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const VOUCHES_TIMEOUT: Duration = Duration::from_secs(2);
/// Once a bidder is online and all checks have started, the search waits this long for each further result.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which an account counts as offline without a new check.
const OFFLINE_TTL: Duration = Duration::from_secs(600);
/// Each search also checks this many of the accounts that count as offline.
const OFFLINE_CHECKS_PER_SEARCH: usize = 64;
/// The checks of unknown and offline accounts on one PDS: 1,500 at once, and 300 in 5 minutes. The reference PDS allows
/// an address 3,000 requests in that time.
const CHECK_BURST_PER_HOST: u32 = 1500;
const CHECK_INTERVAL_PER_HOST: Duration = Duration::from_secs(1);
const MAX_HOSTS: usize = 10_000;

/// The results of earlier searches.
pub(super) struct Directory {
    /// A search holds the lock while it checks accounts, so that concurrent searches share its results.
    accounts: Mutex<HashMap<Did, Check>>,
    checks_per_host: RateLimiter<String>,
}

impl Default for Directory {
    fn default() -> Self {
        let rate = Rate::new(CHECK_INTERVAL_PER_HOST, CHECK_BURST_PER_HOST);
        Self { accounts: Mutex::default(), checks_per_host: RateLimiter::new(rate, MAX_HOSTS) }
    }
}

struct Check {
    time: Instant,
    status: Status,
}

enum Status {
    /// The heartbeat and the offering.
    Online(Box<[Record; 2]>),
    Offline,
    Unreadable(Error),
    /// The check has timed out.
    Silent,
    /// The PDS refused the read because of its rate limit.
    Throttled(Error),
}

/// The parameters of a search.
pub(crate) struct Search<'a> {
    pub(crate) relays: &'a [Url],
    /// Bidders to check even if no relay lists them.
    pub(crate) configured: &'a [Did],
    /// The account that rents. The bidders that it has vouched for come first.
    pub(crate) requester: &'a Did,
}

impl Network {
    /// Returns the bidders with a recent heartbeat, the configured and the vouched ones first.
    ///
    /// Adds their records to `reads`, so that a bidder cannot stall a request by answering only the first read.
    /// Fails only if no bidder is found, and a server's failure may be the reason.
    pub(crate) async fn online_bidders(&self, search: Search<'_>, reads: &mut Reads) -> Result<Vec<Did>> {
        let started = Instant::now();
        let listings = future::join_all(search.relays.iter().map(|relay| self.list_bidders(relay))).await;
        let listing_error = listings.iter().find_map(|listing| listing.error.clone());
        // Abandoned offerings are at the start of a list.
        let listed = listings.into_iter().flat_map(|listing| listing.accounts.into_iter().rev());
        let mut candidates: Vec<Did> = search.configured.iter().cloned().chain(listed).collect();
        let mut preferred: HashSet<Did> = search.configured.iter().cloned().collect();
        if candidates.len() > MAX_INVITATIONS {
            let vouches = timeout(VOUCHES_TIMEOUT, trust::vouches(self, search.requester)).await;
            preferred.extend(vouches.into_iter().flatten().flatten().take(MAX_INVITATIONS));
        }

        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut accounts = self.directory.accounts.lock().await;
        if listing_error.is_some() {
            // The outage of a relay does not stop rentals from the bidders that it has listed before.
            candidates.extend(accounts.iter().filter(|(_, check)| check.is_online()).map(|(did, _)| did.clone()));
        }
        let mut seen = HashSet::new();
        candidates.retain(|did| seen.insert(did.clone()));
        accounts.retain(|did, _| seen.contains(did));
        candidates.sort_by_key(|did| !preferred.contains(did));

        let queue = plan_checks(&candidates, &preferred, &accounts, started);
        self.run_checks(queue, &mut accounts, started, deadline).await;
        let repeated = plan_repeated_checks(&candidates, &accounts);
        self.run_checks(repeated, &mut accounts, started, Instant::now() + SEARCH_TIMEOUT).await;

        let mut online = Vec::new();
        for did in &candidates {
            let Some(Check { status: Status::Online(records), .. }) = accounts.get(did) else { continue };
            if online.len() < MAX_ONLINE_BIDDERS && is_recent(&records[0]) {
                let found = records.iter().map(|record| (record.uri.clone(), Ok(Some(record.clone()))));
                reads.snapshot.records.extend(found);
                online.push(did.clone());
            } else {
                accounts.remove(did);
            }
        }
        if online.is_empty() {
            if let Some(error) = listing_error.or_else(|| explain_failed_checks(&accounts, started)) {
                return Err(ErrorKind::Unavailable.error(error));
            }
            drop(accounts);
            // Bidders that use the same link relay stop their heartbeats while it is down.
            self.check_link_relay().await?;
        }
        Ok(online)
    }

    async fn run_checks(
        &self,
        queue: Vec<(Did, Priority)>,
        accounts: &mut HashMap<Did, Check>,
        started: Instant,
        deadline: Instant,
    ) {
        let throttled_hosts = parking_lot::Mutex::new(HashSet::new());
        let mut online = accounts.values().filter(|check| check.time >= started && check.is_online()).count();
        let mut queue = queue.into_iter();
        let mut running = FuturesUnordered::new();
        let mut unanswered = HashSet::new();
        while Instant::now() < deadline {
            while running.len() < CONCURRENT_CHECKS
                && let Some((did, priority)) = queue.next()
            {
                if online < MAX_ONLINE_BIDDERS || priority == Priority::Preferred {
                    unanswered.insert(did.clone());
                    running.push(self.check_account(did, priority, &throttled_hosts));
                }
            }
            let has_only_stragglers = online > 0 && queue.len() == 0;
            let limit = if has_only_stragglers { deadline.min(Instant::now() + STRAGGLER_TIMEOUT) } else { deadline };
            let Ok(Some((did, status))) = timeout_at(limit, running.next()).await else { break };
            unanswered.remove(&did);
            if let Some(status) = status {
                online += usize::from(matches!(status, Status::Online(_)));
                accounts.insert(did, Check { time: Instant::now(), status });
            }
        }
        // The checks that only the deadline has ended remain due.
        if Instant::now() < deadline {
            for did in unanswered {
                accounts.insert(did, Check { time: Instant::now(), status: Status::Silent });
            }
        }
    }

    /// Returns no status if the check is postponed, to stay within the rate limit of the account's PDS.
    async fn check_account(
        &self,
        did: Did,
        priority: Priority,
        throttled_hosts: &parking_lot::Mutex<HashSet<String>>,
    ) -> (Did, Option<Status>) {
        let check = async {
            let host = match pds_url(&self.resolver, &did).await {
                Ok(url) => origin(&url),
                Err(error) => return Some(Status::Unreadable(crate::unavailable(error))),
            };
            let is_throttled = throttled_hosts.lock().contains(&host);
            if priority > Priority::Online
                && (is_throttled
                    || !self.directory.checks_per_host.try_take(host.clone(), 1, Instant::now().into_std()))
            {
                return None;
            }
            Some(match self.read_status(&did).await {
                Ok(status) => status,
                Err(failure) if failure.is_rate_limited() => {
                    let error = failure.error;
                    let message = format!("the PDS {host} is limiting the requests from this host: {error}");
                    throttled_hosts.lock().insert(host);
                    Status::Throttled(error.kind.error(message))
                }
                Err(failure) => Status::Unreadable(failure.error),
            })
        };
        let status = timeout(CHECK_TIMEOUT, check).await.unwrap_or(Some(Status::Silent));
        (did, status)
    }

    async fn read_status(&self, bidder: &Did) -> Result<Status, CallError> {
        Ok(self.online_records(bidder).await?.map_or(Status::Offline, |records| Status::Online(Box::new(records))))
    }

    /// Returns the heartbeat and the offering of a bidder that is online.
    pub(super) async fn online_records(&self, bidder: &Did) -> Result<Option<[Record; 2]>, CallError> {
        let Some(heartbeat) = self.read_valid::<Heartbeat>(bidder).await?.filter(is_recent) else { return Ok(None) };
        Ok(self.read_valid::<Offering>(bidder).await?.map(|offering| [heartbeat, offering]))
    }

    /// Returns the bidders that were online at the last search, or none while a search runs.
    pub(super) fn last_online_bidders(&self) -> Vec<Did> {
        let Ok(accounts) = self.directory.accounts.try_lock() else { return Vec::new() };
        accounts.iter().filter(|(_, check)| check.is_online()).map(|(did, _)| did.clone()).collect()
    }

    async fn read_valid<T: RecordType>(&self, bidder: &Did) -> Result<Option<Record>, CallError> {
        let record = self.read_record(&RecordUri::new::<T>(bidder, rkey::singleton())).await?;
        Ok(record.filter(|record| record.parse::<T>().is_ok()))
    }
}

impl Check {
    fn is_online(&self) -> bool {
        matches!(self.status, Status::Online(_))
    }
}

/// The order in which accounts are checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Preferred,
    Online,
    Unknown,
    /// The account was offline at this time.
    Offline(Instant),
}

/// Returns the accounts to check, in order. Those that a concurrent search has checked since `started` are left out.
fn plan_checks(
    candidates: &[Did],
    preferred: &HashSet<Did>,
    accounts: &HashMap<Did, Check>,
    started: Instant,
) -> Vec<(Did, Priority)> {
    let mut queue = Vec::new();
    let mut offline_checks = OFFLINE_CHECKS_PER_SEARCH;
    for did in candidates {
        let priority = match accounts.get(did) {
            Some(check) if check.time >= started => {
                offline_checks = offline_checks.saturating_sub(usize::from(!check.is_online()));
                continue;
            }
            _ if preferred.contains(did) => Priority::Preferred,
            Some(Check { status: Status::Online(_), .. }) => Priority::Online,
            None | Some(Check { status: Status::Throttled(_), .. }) => Priority::Unknown,
            Some(check) => Priority::Offline(check.time),
        };
        queue.push((did.clone(), priority));
    }
    queue.sort_by_key(|(_, priority)| *priority);
    let is_optional =
        |priority: &Priority| matches!(priority, Priority::Offline(time) if started < *time + OFFLINE_TTL);
    queue.truncate(queue.partition_point(|(_, priority)| !is_optional(priority)) + offline_checks);
    queue
}

/// Returns the accounts that get a second check: all of them if none has responded, because a pause of this host or its
/// network is then the likely cause.
fn plan_repeated_checks(candidates: &[Did], accounts: &HashMap<Did, Check>) -> Vec<(Did, Priority)> {
    let is_silent = |did: &Did| accounts.get(did).is_some_and(|check| matches!(check.status, Status::Silent));
    if !candidates.iter().all(is_silent) {
        return Vec::new();
    }
    candidates.iter().take(MAX_INVITATIONS).map(|did| (did.clone(), Priority::Preferred)).collect()
}

/// Returns an error if failed reads make the market look empty.
fn explain_failed_checks(accounts: &HashMap<Did, Check>, started: Instant) -> Option<Error> {
    let mut cause = None;
    let mut has_read_any = false;
    for (did, check) in accounts {
        match &check.status {
            Status::Throttled(error) if check.time >= started => {
                return Some(error.kind.error(format!("cannot search for bidders: {error}")));
            }
            Status::Throttled(error) | Status::Unreadable(error) => cause = Some(error.clone()),
            Status::Silent => cause = Some(no_response(did)),
            Status::Online(_) | Status::Offline => has_read_any = true,
        }
    }
    let cause = cause.filter(|_| !has_read_any)?;
    Some(cause.kind.error(format!("cannot read the records of any bidder: {cause}")))
}

fn no_response(account: &Did) -> Error {
    ErrorKind::Unavailable.error(format!("the PDS or the DID directory of {account} does not respond"))
}

fn is_recent(heartbeat: &Record) -> bool {
    heartbeat.created_at().is_some_and(|time| Timestamp::now().duration_since(time).abs() <= Heartbeat::MAX_AGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_repeated_only_if_no_account_has_responded() {
        let first: Did = "did:web:first.example".parse().unwrap();
        let second: Did = "did:web:second.example".parse().unwrap();
        let repeated = |status: Status| {
            let silent = Check { time: Instant::now(), status: Status::Silent };
            let accounts =
                HashMap::from([(first.clone(), silent), (second.clone(), Check { time: Instant::now(), status })]);
            plan_repeated_checks(&[first.clone(), second.clone()], &accounts).len()
        };
        assert_eq!(repeated(Status::Silent), 2);
        assert_eq!(repeated(Status::Offline), 0);
        assert_eq!(repeated(Status::Unreadable(ErrorKind::Unavailable.error("HTTP 500"))), 0);
    }
}
