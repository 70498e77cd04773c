//! The configuration of the SSH gateway.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use transport::drain::Drain;
use transport::owners::Owners;

/// The settings and limits of the SSH gateway. An IPv6 /64 counts as one address.
#[derive(Clone, Debug)]
pub struct Options {
    /// The URL of the web console, where users sign in and add keys. It appears in error messages.
    pub console_url: String,
    /// Each connection is a stream of this drain, and none is accepted after it has closed.
    pub drain: Drain,
    /// Set if several replicas divide the accounts among them.
    pub owners: Option<Arc<dyn Owners>>,
    /// The number of CPUs of a VM. `None` selects the default of [`rental::Request`].
    pub vm_cpus: Option<u32>,
    /// The memory size of a VM in MiB. `None` selects the default of [`rental::Request`].
    pub vm_memory_mib: Option<u32>,
    /// Replaces the fields of the same names, and can change while the gateway runs.
    pub session_updates: Option<watch::Receiver<SessionSettings>>,

    /// The maximum duration of a session.
    pub session_lifetime: Duration,
    /// How long a single-use VM outlives a gateway that was killed.
    pub lease_duration: Duration,
    /// How long a VM that `LC_SESSION` names outlives its last session.
    pub idle_timeout: Duration,
    /// How long a VM outlives a session that sets `LC_KEEP_VM`.
    pub keep_duration: Duration,
    /// How often a session checks that its account is still admitted.
    pub admission_interval: Duration,
    /// The pause between keepalives. A client that leaves one unanswered for three intervals is disconnected.
    pub keepalive_interval: Duration,
    /// How long an authenticated connection stays open without a session.
    pub idle_connection_timeout: Duration,

    /// The time from the start of a connection by which an admitted account must have authenticated.
    pub login_timeout: Duration,
    /// The maximum number of connections that have not authenticated.
    pub pending_logins: usize,
    /// The maximum number of such connections from one address.
    pub pending_logins_per_address: usize,
    /// The maximum number of concurrent lookups of an account's keys.
    pub concurrent_lookups: usize,
    /// The maximum number of lookups per minute from one address that do not lead to a login.
    pub failed_lookups_per_minute: u32,
    /// The maximum number of authenticated connections.
    pub connections: usize,
    /// The maximum number of authenticated connections of one account.
    pub connections_per_account: usize,
    /// The maximum number of running sessions.
    pub sessions: usize,
    /// The maximum number of running sessions of one account.
    pub sessions_per_account: usize,
    /// The maximum number of forwarded TCP connections.
    pub forwards: usize,
    /// The maximum number of forwarded TCP connections of one account.
    pub forwards_per_account: usize,
}

impl Options {
    /// Returns the defaults.
    pub fn new(console_url: impl Into<String>) -> Self {
        const MINUTE: Duration = Duration::from_secs(60);
        Self {
            console_url: console_url.into(),
            drain: Drain::default(),
            owners: None,
            vm_cpus: None,
            vm_memory_mib: None,
            session_updates: None,
            session_lifetime: 60 * MINUTE,
            lease_duration: 2 * MINUTE,
            idle_timeout: 5 * MINUTE,
            keep_duration: 24 * 60 * MINUTE,
            admission_interval: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(15),
            idle_connection_timeout: 10 * MINUTE,
            login_timeout: MINUTE,
            pending_logins: 256,
            pending_logins_per_address: 32,
            concurrent_lookups: 64,
            failed_lookups_per_minute: 60,
            connections: 1024,
            connections_per_account: 32,
            sessions: 512,
            sessions_per_account: 16,
            forwards: 1024,
            forwards_per_account: 64,
        }
    }

    /// Returns the settings of a session that starts now.
    pub(crate) fn sessions(&self) -> SessionSettings {
        match &self.session_updates {
            Some(updates) => *updates.borrow(),
            None => SessionSettings {
                is_suspended: false,
                vm_cpus: self.vm_cpus,
                vm_memory_mib: self.vm_memory_mib,
                session_lifetime: self.session_lifetime,
                idle_timeout: self.idle_timeout,
                keep_duration: self.keep_duration,
            },
        }
    }
}

/// The settings that can change while the gateway runs. They apply to new sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSettings {
    /// Whether the sessions that need a new VM are rejected.
    pub is_suspended: bool,
    /// See [`Options::vm_cpus`].
    pub vm_cpus: Option<u32>,
    /// See [`Options::vm_memory_mib`].
    pub vm_memory_mib: Option<u32>,
    /// See [`Options::session_lifetime`].
    pub session_lifetime: Duration,
    /// See [`Options::idle_timeout`].
    pub idle_timeout: Duration,
    /// See [`Options::keep_duration`].
    pub keep_duration: Duration,
}

impl Default for SessionSettings {
    fn default() -> Self {
        Options::new("").sessions()
    }
}
