//! Moves expensive requests off the async workers, and limits how many of them run at once.
//!
//! A request starts on a worker. When it turns out to be expensive, it takes a permit of a small pool that accounts
//! share fairly, and from then on gives its worker to another thread whenever it is polled. The pool also bounds the
//! memory of the objects that such requests decode. A cheap request pays for none of this.

use super::limiter::{ConcurrencyLimiter, FlowKey, Permit};
use apimachinery::status::ApiError;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A request that processes more than this is expensive.
pub(crate) const MAX_INLINE_BYTES: usize = 64 << 10;
/// A request that has run for this long without waiting is expensive.
const MAX_INLINE_TIME: Duration = Duration::from_millis(20);

tokio::task_local! {
    static REQUEST: Arc<Request>;
}

/// The task in which a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// A task of its own.
    Own,
    /// That of an in-process caller, such as a controller's worker. It serves other accounts too, so it must not be
    /// blocked by a wait for a permit.
    Shared,
}

struct Request {
    task: Task,
    limiter: ConcurrencyLimiter,
    cluster: String,
    state: Mutex<State>,
    /// Locked while a part of the request waits for the permit.
    acquiring: tokio::sync::Mutex<()>,
}

struct State {
    is_expensive: bool,
    permit: Option<Permit>,
    polled_at: Instant,
}

impl Request {
    fn current() -> Option<Arc<Self>> {
        REQUEST.try_with(Arc::clone).ok()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn acquire(&self) -> Result<(), ApiError> {
        let has_permit = self.state().permit.is_some();
        // Concurrent parts of a request, such as its webhook calls, must not each wait for a permit.
        if !has_permit && let Ok(_guard) = self.acquiring.try_lock() {
            let permit = self.limiter.acquire(FlowKey::cluster(&self.cluster)).await?;
            self.state().permit = Some(permit);
        }
        self.state().is_expensive = true;
        Ok(())
    }
}

/// Runs a request to `cluster`. The functions of this module take their permits from `limiter`.
pub(crate) async fn scope<F: Future + Unpin>(
    limiter: &ConcurrencyLimiter,
    cluster: String,
    task: Task,
    future: F,
) -> F::Output {
    if Request::current().is_some() {
        // A request that is made on behalf of another one shares its permit.
        return future.await;
    }
    let state = Mutex::new(State { is_expensive: false, permit: None, polled_at: Instant::now() });
    let request =
        Arc::new(Request { task, limiter: limiter.clone(), cluster, state, acquiring: tokio::sync::Mutex::default() });
    let mut future = pin!(REQUEST.scope(Arc::clone(&request), future));
    poll_fn(|context| {
        let is_expensive = {
            let mut state = request.state();
            state.polled_at = Instant::now();
            state.is_expensive
        };
        if is_expensive { off_worker(|| future.as_mut().poll(context)) } else { future.as_mut().poll(context) }
    })
    .await
}

/// Treats the rest of the current request as expensive.
///
/// # Errors
/// 429 if no permit becomes free in time.
pub(crate) async fn leave_worker() -> Result<(), ApiError> {
    let Some(request) = Request::current() else { return Ok(()) };
    // Boxed, so that the futures of cheap requests stay small.
    Box::pin(request.acquire()).await?;
    tokio::task::yield_now().await;
    Ok(())
}

/// Calls [`leave_worker`] if the request is about to process more than [`MAX_INLINE_BYTES`].
pub(crate) async fn expect_input(bytes: usize) -> Result<(), ApiError> {
    if bytes > MAX_INLINE_BYTES { leave_worker().await } else { Ok(()) }
}

/// Calls [`leave_worker`] if the request has been computing for long. This also lets its deadline cancel it.
pub(crate) async fn checkpoint() -> Result<(), ApiError> {
    let is_slow = REQUEST.try_with(|request| request.state().polled_at.elapsed() > MAX_INLINE_TIME);
    if is_slow.unwrap_or(false) { leave_worker().await } else { Ok(()) }
}

/// Like [`leave_worker`], for synchronous code, and then runs `work`. If the wait for a permit times out, or the
/// task is shared, `work` runs without one.
pub(crate) fn run_expensive<T>(work: impl FnOnce() -> T) -> T {
    let request = Request::current().filter(|request| request.task == Task::Own);
    let (Some(request), Some(runtime)) = (request, multi_thread_runtime()) else { return off_worker(work) };
    tokio::task::block_in_place(|| {
        let _ = runtime.block_on(request.acquire());
        work()
    })
}

/// Runs `work` with [`run_expensive`] if it processes more than [`MAX_INLINE_BYTES`], and otherwise directly.
pub(crate) fn run_sized<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > MAX_INLINE_BYTES { run_expensive(work) } else { work() }
}

/// Runs `work` while another thread takes over the current worker. Takes no permit, so the cost of `work` must be
/// bounded. A single-threaded runtime has no other thread, and is blocked.
pub(crate) fn off_worker<T>(work: impl FnOnce() -> T) -> T {
    if multi_thread_runtime().is_some() { tokio::task::block_in_place(work) } else { work() }
}

fn multi_thread_runtime() -> Option<Handle> {
    Handle::try_current().ok().filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Awaits `wait` without the request's permit. See [`super::limiter::release_seat_during`].
pub(super) async fn release_permit_during<T>(wait: impl Future<Output = T>) -> T {
    let request = Request::current().filter(|request| request.state().permit.take().is_some());
    let output = wait.await;
    if let Some(request) = request {
        // The request continues even without a permit, because it may have committed already.
        let _ = Box::pin(request.acquire()).await;
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concurrency::limiter::release_seat_during;
    use std::sync::mpsc;
    use tokio::sync::oneshot;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn an_expensive_request_frees_its_worker_and_delays_only_its_account() {
        for is_synchronous in [false, true] {
            let limiter = ConcurrencyLimiter::new(2, 8, Duration::from_millis(50));
            let spawn = |cluster: &str, request: futures_util::future::BoxFuture<'static, Result<bool, ApiError>>| {
                let (limiter, cluster) = (limiter.clone(), cluster.to_owned());
                tokio::spawn(
                    async move { scope(&limiter, cluster, Task::Own, request).await.map_err(|error| error.code) },
                )
            };
            let ((started, has_started), (release, released)) = (oneshot::channel(), mpsc::channel());
            let compute = move || started.send(()).is_ok() && released.recv_timeout(TIMEOUT).is_ok();
            let long_request = async move {
                if is_synchronous {
                    return Ok(run_expensive(compute));
                }
                leave_worker().await.map(|()| compute())
            };
            let long_request = spawn("a", Box::pin(long_request));
            has_started.await.unwrap();
            let sized = |bytes| Box::pin(async move { expect_input(bytes).await.map(|()| true) });
            assert_eq!(spawn("a", sized(MAX_INLINE_BYTES)).await.unwrap(), Ok(true));
            assert_eq!(spawn("a", sized(MAX_INLINE_BYTES + 1)).await.unwrap(), Err(429));
            assert_eq!(spawn("b", sized(MAX_INLINE_BYTES + 1)).await.unwrap(), Ok(true));
            release.send(()).unwrap();
            assert_eq!(long_request.await.unwrap(), Ok(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_waits_for_its_tenant_holds_no_permit() {
        let limiter = ConcurrencyLimiter::new(1, 8, TIMEOUT / 2);
        let blocked = pin!(async {
            leave_worker().await?;
            release_seat_during(tokio::time::sleep(TIMEOUT)).await;
            Ok::<bool, ApiError>(Request::current().is_some_and(|request| request.state().permit.is_some()))
        });
        let other = pin!(leave_worker());
        let results = tokio::join!(biased; scope(&limiter, "a".into(), Task::Own, blocked), scope(&limiter, "b".into(), Task::Own, other));
        assert_eq!(results, (Ok(true), Ok(())));
    }
}
