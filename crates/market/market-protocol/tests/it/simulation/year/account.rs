//! The simulated PDS of one account, with its limits and sessions, and the account's client.

use super::{Rule, days};
use crate::support::*;
use atproto::oauth::schedule::{ClientKind, Lifetimes, Schedule};
use atproto::rate_limit::{self, CREATE_POINTS, DELETE_POINTS, Limit, Window};
use atproto::{Did, DidDocument, xrpc};
use jiff::Timestamp;
use market_protocol::outbox::Action;
use market_protocol::pause::{self, CallKind, Pause};
use market_protocol::{Error, ErrorKind, Facts, Record, RecordUri, Result, Signer};
use std::collections::BTreeSet;

const ACCESS_TOKEN_SECONDS: i64 = 900;

/// A state in which an account cannot write, and its records cannot be read.
#[derive(Clone, Copy)]
pub(super) enum Inactive {
    Deactivated,
    TakenDown,
}

/// All repositories.
#[derive(Default)]
pub(super) struct Internet {
    pub(super) network: Network,
    pub(super) inactive: BTreeSet<Did>,
}

impl Internet {
    pub(super) fn records_of<'a>(&'a self, repo: &'a Did) -> impl Iterator<Item = &'a Record> {
        self.network.records.values().filter(move |record| record.uri.repo == *repo)
    }
}

impl Facts for Internet {
    fn record(&self, uri: &RecordUri) -> Result<Option<Record>> {
        if self.inactive.contains(&uri.repo) {
            return Err(ErrorKind::Forbidden.error("the account is not active"));
        }
        self.network.record(uri)
    }

    fn document(&self, did: &Did) -> Result<Option<DidDocument>> {
        self.network.document(did)
    }

    fn follows(&self, follower: &Did, subject: &Did) -> Result<bool> {
        self.network.follows(follower, subject)
    }
}

pub(super) struct Account {
    pub(super) signer: Signer,
    pub(super) inactive: Option<Inactive>,
    pub(super) sign_ins: u32,
    pub(super) rate_limited_writes: u32,
    pub(super) peak_rejections_per_day: u32,
    /// The start of a day, and the writes that the PDS has rejected since.
    rejections: (Timestamp, u32),
    hour: Window,
    day: Window,
    session: Schedule,
    pause: Option<Pause>,
    uses_pauses: bool,
}

impl Account {
    pub(super) fn new(internet: &mut Internet, name: &str, kind: ClientKind, disabled: Option<Rule>) -> Self {
        Self {
            signer: internet.network.add_account(name),
            inactive: None,
            sign_ins: 1,
            rate_limited_writes: 0,
            peak_rejections_per_day: 0,
            rejections: (START, 0),
            hour: Window::default(),
            day: Window::default(),
            session: new_session(kind, START),
            pause: None,
            uses_pauses: disabled != Some(Rule::Pauses),
        }
    }

    /// The owner signs in again when the product announces the end of the session.
    pub(super) fn sign_in_if_warned(&mut self, now: Timestamp) {
        if self.session.ends_soon(now.as_second()) {
            self.sign_in(now);
        }
    }

    fn sign_in(&mut self, now: Timestamp) {
        self.session = new_session(self.session.kind, now);
        self.sign_ins += 1;
    }

    pub(super) fn refresh_if_due(&mut self, now: Timestamp) {
        if now.as_second() >= self.session.next_refresh() {
            let _ = self.refresh(now);
        }
    }

    fn refresh(&mut self, now: Timestamp) -> Result<()> {
        let Schedule { kind, signed_in_at, refreshed_at, .. } = self.session;
        if now.as_second() >= Lifetimes::reference(kind).refresh_token_expiry(signed_in_at.unwrap(), refreshed_at) {
            return Err(ErrorKind::Forbidden.error("sign in again"));
        }
        self.session.refreshed_at = now.as_second();
        Ok(())
    }

    pub(super) fn sign_in_at_new_pds(&mut self, now: Timestamp) {
        self.sign_in(now);
        (self.hour, self.day) = Default::default();
    }

    pub(super) fn exhaust_hourly_points(&mut self, now: Timestamp) {
        let _ = self.hour.consume(Limit::WRITES_PER_HOUR, Limit::WRITES_PER_HOUR.points, now);
    }

    /// Checks the pause and the session, as a requester does before each contract.
    pub(super) fn check_access(&mut self, now: Timestamp) -> Result<()> {
        self.pause.as_ref().map_or(Ok(()), |pause| pause.check(CallKind::Write, now))?;
        if now.as_second() >= self.session.refreshed_at + ACCESS_TOKEN_SECONDS { self.refresh(now) } else { Ok(()) }
    }

    /// Creates or deletes a record, and returns the points that it has cost.
    pub(super) fn perform(&mut self, internet: &mut Internet, action: &Action, now: Timestamp) -> Result<u32> {
        let points = if matches!(action, Action::CreateRecord(_)) { CREATE_POINTS } else { DELETE_POINTS };
        self.write(points, now)?;
        match action {
            Action::CreateRecord(record) => drop(internet.network.put(record.clone())),
            Action::DeleteRecord(uri) => drop(internet.network.records.remove(uri)),
            _ => unreachable!("{action:?} is not a write"),
        }
        Ok(points)
    }

    pub(super) fn write(&mut self, points: u32, now: Timestamp) -> Result<()> {
        self.check_access(now)?;
        let Err(response) = self.serve_write(points, now) else { return Ok(()) };
        self.count_rejection(now);
        Err(self.pause_after(&response, now))
    }

    fn pause_after(&mut self, response: &xrpc::Error, now: Timestamp) -> Error {
        if !self.uses_pauses {
            return ErrorKind::Unavailable.error("the PDS returned an error");
        }
        let previous = self.pause.as_ref().filter(|pause| !pause.is_obsolete(now));
        let pause = Pause::after(previous, CallKind::Write, &pause::pds_error(response).unwrap(), now).unwrap();
        self.pause.insert(pause).check(CallKind::Write, now).unwrap_err()
    }

    /// Answers a write as the reference PDS does.
    fn serve_write(&mut self, points: u32, now: Timestamp) -> Result<(), xrpc::Error> {
        let response = |status: u16, error: &str, message| xrpc::Error::Status {
            status: status.try_into().unwrap(),
            error: error.into(),
            message,
        };
        match self.inactive {
            Some(Inactive::TakenDown) => return Err(response(401, "AccountTakedown", String::new())),
            Some(Inactive::Deactivated) => return Err(response(401, "AccountDeactivated", String::new())),
            None => {}
        }
        let hourly = self.hour.consume(Limit::WRITES_PER_HOUR, points, now);
        let Err(reset) = hourly.and(self.day.consume(Limit::WRITES_PER_DAY, points, now)) else { return Ok(()) };
        self.rate_limited_writes += 1;
        Err(response(429, "RateLimitExceeded", rate_limit::with_retry_time("limited", reset)))
    }

    fn count_rejection(&mut self, now: Timestamp) {
        if now >= self.rejections.0 + days(1) {
            self.rejections = (now, 0);
        }
        self.rejections.1 += 1;
        self.peak_rejections_per_day = self.peak_rejections_per_day.max(self.rejections.1);
    }
}

fn new_session(kind: ClientKind, now: Timestamp) -> Schedule {
    Schedule::new(kind, Some(now.as_second()), now.as_second())
}
