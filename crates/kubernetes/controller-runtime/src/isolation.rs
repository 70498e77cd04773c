//! Keeps the long computations of one account off the async workers, which serve all accounts.
//!
//! A reconcile normally runs on an async worker. An account is *isolated* while the caches hold much of its data, and
//! for some time after one of its reconciles has computed for long. Each poll of its reconciles then runs on a blocking
//! thread, and no reconcile starts while a few of these polls are running. A reconcile that waits holds no thread. The
//! operator's clusters are never isolated. The calls of the gateway and of nodes are treated like reconciles.

use crate::owning_account;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};

/// A poll that takes longer than this isolates its account.
const SLOW_POLL: Duration = Duration::from_millis(50);
/// How long an account stays isolated after its last slow poll.
const ISOLATION_PERIOD: Duration = Duration::from_secs(600);

/// Half of the CPUs, up to four.
static THREADS_PER_ACCOUNT: LazyLock<usize> =
    LazyLock::new(|| (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(1, 4));
/// Limits the polls of the isolated accounts.
static POLLS: Limiters = Limiters(RwLock::new(BTreeMap::new()));
/// Limits the calls of [`compute`].
static COMPUTATIONS: Limiters = Limiters(RwLock::new(BTreeMap::new()));

/// Limits the blocking threads of one account. Clones share the limit.
#[derive(Clone)]
pub(crate) struct ThreadLimiter(Arc<Semaphore>);

/// The limiters by account.
struct Limiters(RwLock<BTreeMap<Box<str>, Entry>>);

struct Entry {
    limiter: ThreadLimiter,
    /// The entry lasts until this time, and while its limiter has a clone or a running thread.
    expires_at: Instant,
}

impl Entry {
    fn is_live(&self) -> bool {
        Arc::strong_count(&self.limiter.0) > 1 || self.expires_at > Instant::now()
    }
}

impl Limiters {
    fn get(&self, account: &str) -> Option<ThreadLimiter> {
        let entries = self.0.read();
        entries.get(account).filter(|entry| entry.is_live()).map(|entry| entry.limiter.clone())
    }

    /// Returns the account's limiter, and keeps it for at least `period`.
    fn get_or_insert(&self, account: &str, period: Duration) -> ThreadLimiter {
        let mut entries = self.0.write();
        if !entries.contains_key(account) {
            entries.retain(|_, entry| entry.is_live());
        }
        let expires_at = Instant::now() + period;
        let entry = entries.entry(account.into()).or_insert_with(|| Entry {
            limiter: ThreadLimiter(Arc::new(Semaphore::new(*THREADS_PER_ACCOUNT))),
            expires_at,
        });
        entry.expires_at = entry.expires_at.max(expires_at);
        entry.limiter.clone()
    }
}

impl ThreadLimiter {
    /// The thread counts toward the limit until `work` returns, even if the caller is cancelled.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.0.clone().acquire_owned().await;
        run_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// Like [`run`](Self::run), but exceeds the limit instead of waiting.
    async fn run_now<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.0.clone().try_acquire_owned();
        run_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match runtime::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Runs a long computation for a logical cluster on a blocking thread. An account gets half of the CPUs for these, up
/// to four. Its further computations wait, also for those whose callers have timed out.
///
/// # Panics
/// If `work` panics.
pub async fn compute<T: Send + 'static>(cluster: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    match owning_account(cluster) {
        Some(account) => COMPUTATIONS.get_or_insert(account, Duration::ZERO).run(work).await,
        None => run_blocking(work).await,
    }
}

/// Isolates an account until the result is dropped.
pub(crate) fn isolate(account: &str) -> ThreadLimiter {
    POLLS.get_or_insert(account, Duration::ZERO)
}

#[cfg(test)]
pub(crate) fn is_isolated(account: &str) -> bool {
    POLLS.get(account).is_some()
}

/// Runs a reconcile or a call of a logical cluster. Once its account has computed for long on an async worker, or has
/// much cached data, the future runs on blocking threads.
pub async fn run<T: Send + 'static>(cluster: &str, mut future: BoxFuture<'static, T>) -> T {
    let Some(account) = owning_account(cluster) else { return future.await };
    let mut has_started = false;
    let until_isolated = std::future::poll_fn(|context| match POLLS.get(account) {
        Some(limiter) => Poll::Ready(Err(limiter)),
        None => {
            has_started = true;
            timed_poll(account, &mut future, context).map(Ok)
        }
    });
    let limiter = match until_isolated.await {
        Ok(output) => return output,
        Err(limiter) => limiter,
    };
    let (wakeup, account) = (Arc::new(Wakeup(Notify::new())), Arc::<str>::from(account));
    loop {
        let (waker, account) = (Waker::from(wakeup.clone()), account.clone());
        let poll_once = move || (timed_poll(&account, &mut future, &mut Context::from_waker(&waker)), future);
        // A reconcile that has started may hold a lock that other accounts need, so it must not wait.
        let polled = if has_started { limiter.run_now(poll_once).await } else { limiter.run(poll_once).await };
        has_started = true;
        future = match polled {
            (Poll::Ready(output), _) => return output,
            (Poll::Pending, future) => future,
        };
        wakeup.0.notified().await;
    }
}

fn timed_poll<T>(account: &str, future: &mut BoxFuture<'static, T>, context: &mut Context<'_>) -> Poll<T> {
    let started = Instant::now();
    let poll = future.as_mut().poll(context);
    if started.elapsed() > SLOW_POLL {
        if POLLS.get(account).is_none() {
            tracing::info!(account, elapsed = ?started.elapsed(), "moving an account's work to blocking threads");
        }
        POLLS.get_or_insert(account, ISOLATION_PERIOD);
    }
    poll
}

struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::sync::mpsc;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// The runtime has one thread, which a blocked reconcile would stop.
    #[tokio::test]
    async fn a_slow_reconcile_leaves_the_async_worker() {
        let (started_sender, started) = tokio::sync::oneshot::channel();
        let (release, released) = mpsc::channel();
        let slow = async move {
            std::thread::sleep(2 * SLOW_POLL);
            tokio::task::yield_now().await;
            started_sender.send(()).unwrap();
            let was_released = released.recv_timeout(TIMEOUT).is_ok();
            tokio::time::sleep(Duration::from_millis(1)).await;
            was_released
        };
        let slow = tokio::spawn(run("a-00000000000000a1", slow.boxed()));
        started.await.unwrap();
        let thread = run("b-00000000000000a2", async { std::thread::current().id() }.boxed()).await;
        assert_eq!(thread, std::thread::current().id(), "another account is not isolated");
        release.send(()).unwrap();
        assert!(slow.await.unwrap());
    }

    #[tokio::test]
    async fn cancelled_computations_count_until_they_end() {
        let mut releases = Vec::new();
        for _ in 0..*THREADS_PER_ACCOUNT {
            let (release, released) = mpsc::channel::<()>();
            assert_eq!(compute("a-00000000000000a3", move || released.recv_timeout(TIMEOUT)).now_or_never(), None);
            releases.push(release);
        }
        let mut next = Box::pin(compute("b-00000000000000a3", || 1));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut next).await.is_err());
        assert_eq!(compute("00000000000000a4", || 2).await, 2);
        drop(releases);
        assert_eq!(next.await, 1);
    }
}
