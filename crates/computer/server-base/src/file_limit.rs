//! Raises `RLIMIT_NOFILE`, and derives the connection limits from it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The desired soft limit, which is enough for the default connection limits. It is not simply the hard limit, because
/// child processes inherit it, and some of them close every possible descriptor at startup.
const TARGET_OPEN_FILES: u64 = 65_536;

/// Raises the soft limit to [`TARGET_OPEN_FILES`], or to the hard limit if that is lower. Never lowers it.
pub fn raise() {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(u64::MAX).min(TARGET_OPEN_FILES);
    if limit.current.is_some_and(|current| current < target)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(target), ..limit })
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// The current soft limit.
pub fn soft_limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

/// Lowers the API server's limits, so that they leave file descriptors for the store, VMs and outgoing connections.
pub fn restrict(options: apiserver::Options) -> apiserver::Options {
    let open_files = soft_limit();
    let max_connections = options.max_connections.min(open_files / 2);
    if max_connections < options.max_connections {
        tracing::warn!(open_files, max_connections, "the open file limit restricts connections; raise LimitNOFILE");
    }
    apiserver::Options {
        max_connections,
        // Unauthenticated connections, and requests that wait for a webhook, each get an eighth of the descriptors.
        max_unknown_connections: options.max_unknown_connections.min(open_files / 8),
        max_requests_blocked: options.max_requests_blocked.min(open_files / 8),
        ..options
    }
}
