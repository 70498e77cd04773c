//! Tells the agent's tasks when the node is frozen for a suspension, and when it has been resumed.
//!
//! [`crate::freezer`] changes this state.

use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, watch};

/// How long a resumed node waits before it reads changed objects. This leaves its CPU to the request that has woken it.
pub(crate) const CATCH_UP_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    is_frozen: bool,
    /// Whether requests to the API server must wait. A request could call a webhook, which would wake the cluster.
    is_offline: bool,
    freeze_count: u64,
    resume_count: u64,
}

static STATE: LazyLock<watch::Sender<State>> = LazyLock::new(watch::Sender::default);
static RESUMES: LazyLock<broadcast::Sender<ThawGuard>> = LazyLock::new(|| broadcast::Sender::new(1));

/// Keeps the containers of a resumed node frozen until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct ThawGuard {
    _sender: mpsc::Sender<Infallible>,
}

/// Whether the balloon may hold the node's free memory. It is still deflating after a cancelled suspension.
pub(crate) fn is_memory_in_balloon() -> bool {
    let state = *STATE.borrow();
    state.is_frozen
        || (state.freeze_count > 0 && balloon_pages(&std::fs::read_to_string("/proc/vmstat").unwrap_or_default()) > 0)
}

fn balloon_pages(vmstat: &str) -> u64 {
    let counter =
        |name: &str| vmstat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0);
    counter("balloon_inflate ").saturating_sub(counter("balloon_deflate "))
}

/// Waits until a condition holds. The sender is static, so the channel never closes.
async fn wait_for(condition: impl FnMut(&State) -> bool) {
    let _ = STATE.subscribe().wait_for(condition).await;
}

/// Waits until the agent may use the API server.
pub(crate) async fn until_online() {
    wait_for(|state| !state.is_offline).await;
}

/// Completes at the first resume after this call. All connections that were opened before it are dead.
pub(crate) fn next_resume() -> impl Future<Output = ()> {
    let resume_count = STATE.borrow().resume_count;
    wait_for(move |state| state.resume_count != resume_count)
}

/// Receives a guard at each resume. A receiver must be polled, because an unread guard delays the thaw.
pub(crate) fn subscribe_to_resumes() -> broadcast::Receiver<ThawGuard> {
    RESUMES.subscribe()
}

/// Runs a check of a container. If the containers are frozen at any time during it, waits for the thaw and returns
/// `None`.
pub(crate) async fn unless_frozen<T>(check: impl Future<Output = T>) -> Option<T> {
    let before = *STATE.borrow();
    if !before.is_frozen {
        let result = check.await;
        if STATE.borrow().freeze_count == before.freeze_count {
            return Some(result);
        }
    }
    wait_for(|state| !state.is_frozen).await;
    None
}

pub(crate) fn announce_freeze() {
    STATE.send_modify(|state| {
        *state = State { is_frozen: true, is_offline: true, freeze_count: state.freeze_count + 1, ..*state };
    });
}

/// Makes the tasks reconnect, and waits up to `timeout` until they have dropped their guards.
pub(crate) async fn announce_resume(timeout: Duration) {
    let (sender, mut all_dropped) = mpsc::channel(1);
    // A node without Pods has no receivers.
    drop(RESUMES.send(ThawGuard { _sender: sender }));
    // The guards go first, so that a proxied connection is reset before the end of its tunnel closes it.
    STATE.send_modify(|state| *state = State { is_offline: false, resume_count: state.resume_count + 1, ..*state });
    if tokio::time::timeout(timeout, all_dropped.recv()).await.is_err() {
        tracing::warn!("thawing the containers before all of their tokens are renewed");
    }
}

pub(crate) fn announce_thaw() {
    STATE.send_modify(|state| *state = State { is_frozen: false, is_offline: false, ..*state });
}
