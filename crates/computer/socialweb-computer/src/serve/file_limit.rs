//! Raises `RLIMIT_NOFILE`, and derives the connection limits from it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Enough for the default connection limits. Child processes inherit the limit, and some close every possible descriptor
/// at startup, so it is not raised all the way to the hard limit.
const TARGET_OPEN_FILES: u64 = 65_536;

/// Raises the soft limit as far as the hard limit allows. Never lowers it.
pub(super) fn raise() {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(u64::MAX).min(TARGET_OPEN_FILES);
    if limit.current.is_some_and(|current| current < target)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(target), ..limit })
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// The current soft limit.
pub(super) fn open_files() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

/// The API server's defaults, reduced so that clients leave descriptors for the store, VMs and outgoing connections.
pub(super) fn server_defaults() -> apiserver::Options {
    let open_files = open_files();
    let defaults = apiserver::Options::default();
    let max_connections = defaults.max_connections.min(open_files / 2);
    if max_connections < defaults.max_connections {
        tracing::warn!(open_files, max_connections, "the open file limit restricts connections; raise LimitNOFILE");
    }
    apiserver::Options {
        max_connections,
        max_unknown_connections: defaults.max_unknown_connections.min(open_files / 8),
        max_requests_blocked: defaults.max_requests_blocked.min(open_files / 8),
        ..defaults
    }
}
