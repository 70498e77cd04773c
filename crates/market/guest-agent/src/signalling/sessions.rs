//! Admits offers, and keeps the tasks of their sessions.

use market_protocol::terminal::Offer;
use std::collections::{HashMap, HashSet};
use tokio::task::{AbortHandle, JoinSet};

/// Bounds the memory for detecting replays.
const MAX_OFFERS: usize = 1 << 16;

/// The number of concurrent sessions, and their name in an error.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) sessions: usize,
    pub(crate) noun: &'static str,
}

/// The decision about an offer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Open,
    Refuse(String),
    /// The offer has closed its session.
    Closed,
    Replay,
}

/// The sessions of one age key. Dropping the value ends them.
///
/// The event log can deliver an offer again. Each offer has its own `reply_to`, which is accepted once. The key is not
/// stored, so an offer from before a restart cannot be decrypted.
pub(super) struct Sessions {
    limit: Limit,
    /// The hash of each offer's `reply_to`, and its `close`.
    seen: HashSet<([u8; 32], bool)>,
    running: HashMap<String, AbortHandle>,
    tasks: JoinSet<()>,
}

impl Sessions {
    pub(super) fn new(limit: Limit) -> Self {
        Self { limit, seen: HashSet::new(), running: HashMap::new(), tasks: JoinSet::new() }
    }

    pub(super) fn admit(&mut self, offer: &Offer) -> Admission {
        while self.tasks.try_join_next().is_some() {}
        self.running.retain(|_, task| !task.is_finished());
        let Limit { sessions: max_sessions, noun } = self.limit;
        let is_full = self.seen.len() >= MAX_OFFERS;
        let id = atproto::sha256(&offer.reply_to);
        // Events can be reordered, and a closed session must not open afterwards.
        let is_closed = self.seen.contains(&(id, true));
        if is_closed || (!is_full && !self.seen.insert((id, offer.close))) {
            Admission::Replay
        } else if offer.close {
            self.running.remove(&offer.reply_to).inspect(AbortHandle::abort);
            Admission::Closed
        } else if is_full {
            Admission::Refuse(format!("the VM has served too many {noun}; restart socialweb-guest-agent in it"))
        } else if self.running.len() >= max_sessions {
            Admission::Refuse(format!("the VM already has {max_sessions} {noun}; close one and try again"))
        } else {
            Admission::Open
        }
    }

    pub(super) fn spawn(&mut self, reply_to: String, session: impl Future<Output = ()> + Send + 'static) {
        self.running.insert(reply_to, self.tasks.spawn(session));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn an_offer_opens_one_session_and_the_number_of_sessions_is_limited() {
        let offer = |id: usize, close| Offer { reply_to: id.to_string(), close, ..Offer::default() };
        let mut sessions = Sessions::new(Limit { sessions: 8, noun: "terminals" });
        let mut ended = Vec::new();
        for id in 0..8 {
            assert_eq!(sessions.admit(&offer(id, false)), Admission::Open);
            let (running, receiver) = oneshot::channel::<()>();
            sessions.spawn(id.to_string(), async move {
                let _running = running;
                std::future::pending().await
            });
            ended.push(receiver);
        }
        assert!(
            matches!(sessions.admit(&offer(100, false)), Admission::Refuse(reason) if reason.contains("already has 8"))
        );
        assert_eq!(sessions.admit(&offer(0, true)), Admission::Closed);
        tokio::time::timeout(Duration::from_secs(120), ended.remove(0)).await.unwrap().unwrap_err();
        // There is room again, but not for an offer that was served, refused or closed in advance.
        assert_eq!(sessions.admit(&offer(101, true)), Admission::Closed);
        for id in [0, 1, 100, 101] {
            assert_eq!(sessions.admit(&offer(id, false)), Admission::Replay);
        }
        assert_eq!(sessions.admit(&offer(102, false)), Admission::Open);
    }
}
