//! The environment of a container's programs: processes, signals, files, ports and the log. All of it is in memory.

pub(crate) mod body;
pub(crate) mod files;
pub(crate) mod log;
pub(crate) mod network;
pub(crate) mod stdio;

use crate::machine::Guest;
use crate::programs;
use files::FileSystem;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use network::Network;
use parking_lot::Mutex;
use runtime::Shutdown;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use stdio::{Input, Output};
use tokio::sync::watch;

/// The exit codes of a process that SIGKILL or SIGTERM has ended.
pub(crate) const EXIT_KILLED: i32 = 137;
pub(crate) const EXIT_TERMINATED: i32 = 143;

/// One run of a container.
pub(crate) struct Container {
    pub(crate) guest: Arc<Guest>,
    pub(crate) network: Arc<Network>,
    pub(crate) ip: Ipv4Addr,
    pub(crate) files: FileSystem,
    /// Ends all processes.
    pub(crate) killed: Shutdown,
    /// Has a strong reference for each process of `httpd`, for `pidof`.
    pub(crate) httpd_processes: Arc<()>,
    /// The background processes of shells by PID.
    pub(crate) jobs: Mutex<Vec<Arc<Signals>>>,
}

impl Container {
    pub(crate) fn new(guest: Arc<Guest>, network: Arc<Network>, ip: Ipv4Addr, files: FileSystem) -> Arc<Self> {
        let killed = Shutdown::new();
        Arc::new(Self { guest, network, ip, files, killed, httpd_processes: Arc::default(), jobs: Mutex::default() })
    }

    /// Starts a task that is frozen and killed with the container. The result is its exit code.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, i32>) -> BoxFuture<'static, i32> {
        let power = self.guest.power.clone();
        let killed = self.killed.clone();
        let handle = runtime::spawn(async move { killed.unless_triggered(power.pausable(task)).await });
        handle.map(|joined| joined.ok().flatten().unwrap_or(EXIT_KILLED)).boxed()
    }
}

/// The delivery of SIGTERM to one process. Unlike a real PID 1, a main process without a handler exits on it.
#[derive(Default)]
pub(crate) struct Signals {
    has_handler: AtomicBool,
    is_pending: watch::Sender<bool>,
    terminated: Shutdown,
}

impl Signals {
    pub(crate) fn terminate(&self) {
        if self.has_handler.load(Ordering::Relaxed) {
            self.is_pending.send_replace(true);
        } else {
            self.terminated.trigger();
        }
    }

    pub(crate) fn set_handled(&self, has_handler: bool) {
        self.has_handler.store(has_handler, Ordering::Relaxed);
    }

    /// Returns whether the handler must run.
    pub(crate) fn take_pending(&self) -> bool {
        self.is_pending.send_replace(false)
    }

    pub(crate) async fn until_pending(&self) {
        let _ = self.is_pending.subscribe().wait_for(|is_pending| *is_pending).await;
    }
}

/// The attributes of a process. A clone is the same process, and [`Process::fork`] returns a new one.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) container: Arc<Container>,
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) working_directory: String,
    pub(crate) stdin: Input,
    pub(crate) stdout: Output,
    pub(crate) stderr: Output,
    pub(crate) signals: Arc<Signals>,
}

impl Process {
    /// Creates a process in `/`, without streams.
    pub(crate) fn new(container: Arc<Container>, environment: BTreeMap<String, String>) -> Self {
        Self {
            container,
            environment,
            working_directory: "/".to_owned(),
            stdin: Input::Null,
            stdout: Output::Null,
            stderr: Output::Null,
            signals: Arc::default(),
        }
    }

    pub(crate) fn fork(&self) -> Self {
        Self { signals: Arc::default(), ..self.clone() }
    }

    /// Starts a command. It keeps running if the future of its exit code is dropped.
    pub(crate) fn spawn(self, command: Vec<String>) -> BoxFuture<'static, i32> {
        self.clone().spawn_task(programs::run(self, command))
    }

    /// Runs `task` as this process.
    pub(crate) fn spawn_task(self, task: BoxFuture<'static, i32>) -> BoxFuture<'static, i32> {
        let terminated = self.signals.terminated.clone();
        self.container.spawn(async move { terminated.unless_triggered(task).await.unwrap_or(EXIT_TERMINATED) }.boxed())
    }

    /// Returns the absolute form of a path, without `.` and `..`.
    pub(crate) fn resolve(&self, path: &str) -> String {
        if path.starts_with('/') {
            return files::normalize(path);
        }
        files::normalize(&format!("{}/{path}", self.working_directory))
    }
}
