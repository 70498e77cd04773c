//! How many requests a cluster may have under way while others ask for less than it does. Pure.
//!
//! Processors that are never idle make everybody wait, whoever keeps them busy. Therefore a cluster that asks for much
//! has only little under way at once as long as one is about that asks for less; alone it may have everything.

use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// For so long, or twice as long at most, it is remembered who asked.
const SPAN: Duration = Duration::from_millis(20);
/// Requests in a span of who is considered: a client that sends one after another. One that asks now and then holds
/// nobody up.
pub(super) const STEADY: usize = 4;
/// Who has so many times the requests of another cluster floods the server.
const FLOOD: usize = 4;

/// What clusters asked for lately: the requests that they had at once, those that wait included.
#[derive(Debug)]
pub(super) struct Neighbours {
    began: Instant,
    /// In the present span.
    asked: HashMap<String, Asked>,
    /// Who asked for least in the last span, and how much the next one after it asked for.
    modest: Option<(String, usize)>,
    next: Option<usize>,
}

#[derive(Debug, Default)]
struct Asked {
    times: usize,
    most: usize,
}

impl Neighbours {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), asked: HashMap::new(), modest: None, next: None }
    }

    /// A cluster asks, and has so many requests with this one.
    pub(super) fn asks(&mut self, cluster: &str, requests: usize, now: Instant) {
        self.proceed(now);
        if !self.asked.contains_key(cluster) {
            self.asked.insert(cluster.to_owned(), Asked::default());
        }
        if let Some(asked) = self.asked.get_mut(cluster) {
            asked.times += 1;
            asked.most = asked.most.max(requests);
        }
    }

    /// How many requests a cluster that has so many may have under way, unless that is its own affair. It is never less
    /// than `least`.
    pub(super) fn bound(&self, cluster: &str, requests: usize, least: usize) -> Option<usize> {
        let others = self.others(cluster)?;
        let share = if requests < 2 * others { others } else { others / 2 };
        (others < requests).then(|| least.max(share))
    }

    /// Whether a cluster that has so many requests asks for much more than another one.
    pub(super) fn is_flood(&self, cluster: &str, requests: usize) -> bool {
        self.others(cluster).is_some_and(|others| requests >= FLOOD * others)
    }

    /// What the most modest of the others asked for.
    fn others(&self, cluster: &str) -> Option<usize> {
        let (modest, asked) = self.modest.as_ref()?;
        if modest == cluster { self.next } else { Some(*asked) }
    }

    /// Forgets what was too long ago.
    pub(super) fn proceed(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.began);
        if elapsed < SPAN {
            return;
        }
        self.began = now;
        (self.modest, self.next) = (None, None);
        for (cluster, Asked { times, most: requests }) in self.asked.drain() {
            if times < STEADY || elapsed >= 2 * SPAN {
                continue;
            }
            if self.modest.as_ref().is_none_or(|(_, least)| requests < *least) {
                self.next = self.modest.replace((cluster, requests)).map(|(_, least)| least);
            } else if self.next.is_none_or(|next| requests < next) {
                self.next = Some(requests);
            }
        }
    }
}
