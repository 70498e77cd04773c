//! The optional rate limits of the PDS. They count and answer like those of the reference PDS.

use super::PdsState;
use crate::error::{Error, Result};
use atproto::Did;
use atproto::rate_limit::{Limit, Window};
use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response;
use jiff::Timestamp;
use lru::LruCache;
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

const MAX_COUNTERS: NonZeroUsize = NonZeroUsize::new(16_384).expect("16,384 is not zero");

/// The rate limits of the PDS. A request must satisfy every limit of its kind. The default has none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RateLimits {
    /// The limits on XRPC requests per client address. `com.atproto.sync.getRepo` is exempt.
    pub requests: Vec<Limit>,
    /// The limits on write points per account.
    pub writes: Vec<Limit>,
    /// The limits on `createSession` calls per identifier and client address, whether or not they succeed.
    pub sign_ins: Vec<Limit>,
}

impl RateLimits {
    /// Returns the limits of the reference PDS.
    pub fn reference() -> Self {
        Self {
            requests: vec![Limit::REQUESTS],
            writes: vec![Limit::WRITES_PER_HOUR, Limit::WRITES_PER_DAY],
            sign_ins: vec![Limit::SIGN_IN_BURST, Limit::SIGN_INS_PER_DAY],
        }
    }
}

/// The totals over all clients since the limits were last set. They include rejected requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RateLimitUsage {
    /// The number of XRPC requests.
    pub requests: u64,
    /// The points of all writes.
    pub write_points: u64,
    /// The number of `createSession` calls.
    pub sign_ins: u64,
    /// The number of requests that exceeded a limit.
    pub rejections: u64,
}

/// The subject of a counter.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    Requests(IpAddr),
    Writes(Did),
    /// The hash of an identifier, and an address.
    SignIns([u8; 32], IpAddr),
}

impl Subject {
    pub(super) fn sign_ins(identifier: &str, client: SocketAddr) -> Self {
        Self::SignIns(atproto::sha256(identifier), runtime::address_key(client.ip()))
    }
}

pub(crate) struct RateLimitCounters(Mutex<Counters>);

struct Counters {
    limits: RateLimits,
    usage: RateLimitUsage,
    /// One window for each limit of the subject's kind.
    windows: LruCache<Subject, Vec<Window>>,
}

impl Counters {
    fn new(limits: RateLimits) -> Self {
        Self { limits, usage: RateLimitUsage::default(), windows: LruCache::new(MAX_COUNTERS) }
    }
}

impl RateLimitCounters {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Counters::new(RateLimits::default())))
    }

    pub(crate) fn reset(&self, limits: RateLimits) {
        *self.0.lock() = Counters::new(limits);
    }

    pub(crate) fn usage(&self) -> RateLimitUsage {
        self.0.lock().usage
    }

    /// Counts `points` in every window of the subject, and fails with the first limit that they exceed.
    pub(super) fn consume(&self, subject: Subject, points: u32) -> Result<()> {
        let Counters { limits, usage, windows } = &mut *self.0.lock();
        let (limits, total) = match subject {
            Subject::Requests(_) => (&limits.requests, &mut usage.requests),
            Subject::Writes(_) => (&limits.writes, &mut usage.write_points),
            Subject::SignIns(..) => (&limits.sign_ins, &mut usage.sign_ins),
        };
        *total += u64::from(points);
        let windows = windows.get_or_insert_mut(subject, || vec![Window::default(); limits.len()]);
        let (now, mut result) = (Timestamp::now(), Ok(()));
        for (limit, window) in limits.iter().zip(windows) {
            result = result.and(window.consume(*limit, points, now).map_err(|end| Error::rate_limited(*limit, end)));
        }
        usage.rejections += u64::from(result.is_err());
        result
    }
}

/// Applies the limits on requests per address.
pub(super) async fn limit_requests(
    pds: PdsState,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Result<Response> {
    if request.uri().path().strip_prefix("/xrpc/").is_some_and(|method| method != "com.atproto.sync.getRepo") {
        pds.rate_limits.consume(Subject::Requests(runtime::address_key(client.ip())), 1)?;
    }
    Ok(next.run(request).await)
}
