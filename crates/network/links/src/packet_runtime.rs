//! Processes an endpoint's packets on threads that no other work shares.
//!
//! The task that receives packets yields after 50 µs. On a busy runtime, it therefore handles only a few packets in each
//! round of the scheduler. The others wait for seconds or are dropped, and the peers retransmit them and dial again.

use std::cell::RefCell;
use std::io;
use std::num::NonZeroUsize;

use tokio::runtime::{Builder, Handle, Runtime};
use tracing::dispatcher::{self, DefaultGuard};

/// One task receives all packets of an endpoint, so further threads would be idle.
const MAX_THREADS: usize = 4;

thread_local! {
    static LOG: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };
}

/// Dropping it ends its tasks, and does not block.
pub(crate) struct PacketRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl PacketRuntime {
    /// The threads log to the caller's subscriber, because a server inside another program can have its own.
    pub(crate) fn start() -> io::Result<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let log = dispatcher::get_default(Clone::clone);
        let runtime = Builder::new_multi_thread()
            .worker_threads(cpus.min(MAX_THREADS))
            .thread_name("link-packets")
            .on_thread_start(move || LOG.set(Some(dispatcher::set_default(&log))))
            .on_thread_stop(|| LOG.set(None))
            .enable_all()
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for PacketRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
