//! Admits offers, and runs each session on the transport that the browser chooses.

use super::pty::Login;
use super::shell::{self, Channel};
use futures_util::future::select_ok;
use market_protocol::terminal::Offer;
use runtime::BoxError;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

pub(super) const MAX_SESSIONS: usize = 8;
/// Bounds the memory for detecting replays.
const MAX_OFFERS: usize = 1 << 16;
/// How long the browser has to start the shell.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);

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
#[derive(Default)]
pub(super) struct Sessions {
    /// The hash of each offer's `reply_to`, and its `close`.
    seen: HashSet<([u8; 32], bool)>,
    running: HashMap<String, AbortHandle>,
    tasks: JoinSet<()>,
}

impl Sessions {
    pub(super) fn admit(&mut self, offer: &Offer) -> Admission {
        while self.tasks.try_join_next().is_some() {}
        self.running.retain(|_, task| !task.is_finished());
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
            Admission::Refuse("the VM has served too many terminals; restart socialweb-guest-agent in it".into())
        } else if self.running.len() >= MAX_SESSIONS {
            Admission::Refuse(format!("the VM already has {MAX_SESSIONS} terminals; close one and try again"))
        } else {
            Admission::Open
        }
    }

    pub(super) fn spawn(&mut self, reply_to: String, session: impl Future<Output = ()> + Send + 'static) {
        self.running.insert(reply_to, self.tasks.spawn(session));
    }
}

/// The transports that one session offers.
#[derive(Default)]
pub(super) struct Transports(Vec<(Channel, JoinSet<()>)>);

impl Transports {
    /// Starts a transport. It must pass on only the messages of an authenticated peer.
    pub(super) fn add<F>(&mut self, name: &'static str, run: impl FnOnce(Channel) -> F)
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let (shell_end, transport_end) = Channel::pair();
        let transport = run(transport_end);
        let mut task = JoinSet::new();
        task.spawn(async move {
            if let Err(error) = transport.await {
                tracing::warn!(%error, transport = name, "a terminal's connection failed");
            }
        });
        self.0.push((shell_end, task));
    }

    /// Runs a shell on the first transport that delivers a message, and stops the others.
    pub(super) async fn serve(self, login: &Login) {
        if self.0.is_empty() {
            return;
        }
        let attempts = self.0.into_iter().map(|(mut channel, task)| {
            Box::pin(async move { channel.receiver.recv().await.map(|first| (first, channel, task)).ok_or(()) })
        });
        let Ok(Ok(((first, channel, _task), others))) =
            tokio::time::timeout(CONNECT_TIMEOUT, select_ok(attempts)).await
        else {
            return;
        };
        drop(others);
        shell::serve(login, &first, channel).await;
    }
}
