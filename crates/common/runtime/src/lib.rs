//! Utilities for long-running components.
//!
//! | Job | Items |
//! | --- | --- |
//! | Tasks | [`spawn`], [`TaskSet`], [`Shutdown`] |
//! | Retries | [`retry()`] and [`retry_blocking`] for one operation; [`Backoff`] for a loop that reconnects |
//! | Rate limits | [`RateLimiter`], [`TokenBucket`], [`address_key`] |
//! | Locks and concurrency limits by key | [`KeyedMutex`], [`KeyedSemaphore`], [`KeyedRefs`] |
//! | Errors and logs | [`IoContext`], [`BoxError`], [`ErrorChain`], [`logging`] |
//! | Time and memory | [`Clock`], [`Shrink`] |

mod backoff;
mod clock;
mod error_chain;
mod io_context;
mod keyed;
pub mod load;
pub mod logging;
mod rate_limit;
mod retry;
mod shrink;
mod shutdown;
mod tasks;

pub use backoff::{Backoff, BackoffOptions};
pub use clock::{Clock, ManualClock, SystemClock};
pub use error_chain::error_chain;
pub use io_context::{IoContext, IoError, PathError};
pub use keyed::{KeyedGuard, KeyedMutex, KeyedRef, KeyedRefs, KeyedSemaphore, RefCounts};
pub use rate_limit::{Rate, RateLimiter, TokenBucket, address_key};
pub use retry::{Attempts, retry, retry_blocking};
pub use shrink::Shrink;
pub use shutdown::Shutdown;
pub use tasks::{BoxError, TaskError, TaskPolicy, TaskSet, spawn, spawn_blocking};
