//! The limits of the server's *links*, its encrypted iroh connections to other hosts.

use anyhow::{Result, ensure};
use atproto::Network;
use links::Limits;

pub(crate) use socialweb::arguments::link::LinkArguments;

/// A connection can hold 512 KiB before its peer is authenticated, so an endpoint gets a quarter of the memory.
const MEMORY_BYTES_PER_CONNECTION: u64 = 2 << 20;
/// The nodes of this many connections also reach the API server's limit on watches.
const MAX_DEFAULT_CONNECTIONS: usize = 8192;
const STREAMS_PER_CONNECTION: usize = 4;

/// Like [`LinkArguments::options`], for `serve`. Returns `None` without a relay.
pub(crate) fn server_options(
    flags: &LinkArguments,
    allowed_networks: &[Network],
    max_connections: Option<u16>,
) -> Result<Option<links::Options>> {
    if !flags.is_configured() {
        flags.check_relay_is_set()?;
        ensure!(max_connections.is_none(), "--link-max-connections needs --link-relay or --domain");
        return Ok(None);
    }
    let limits = server_limits(max_connections, memory_bytes());
    Ok(Some(links::Options { limits, ..flags.options(allowed_networks)? }))
}

/// Returns the memory of this host, or the limit of the container in which this process runs.
pub(crate) fn memory_bytes() -> u64 {
    let host = rustix::system::sysinfo();
    let container_limit = std::fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    let container_bytes = container_limit.trim().parse().unwrap_or(u64::MAX);
    container_bytes.min(host.totalram * u64::from(host.mem_unit))
}

fn server_limits(max_connections: Option<u16>, memory_bytes: u64) -> Limits {
    let defaults = Limits::default();
    let affordable = usize::try_from(memory_bytes / MEMORY_BYTES_PER_CONNECTION).unwrap_or(usize::MAX);
    let default_connections = affordable.clamp(defaults.connections, MAX_DEFAULT_CONNECTIONS);
    let connections = max_connections.map_or(default_connections, usize::from);
    Limits { connections, streams: defaults.streams.max(connections * STREAMS_PER_CONNECTION), ..defaults }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_follow_the_flag_or_the_hosts_memory() {
        for (flag, memory_gib, expected) in [
            (None, 1, (2048, 8192)),
            (None, 8, (4096, 16_384)),
            (None, 512, (8192, 32_768)),
            (Some(16), 8, (16, 8192)),
            (Some(10_000), 1, (10_000, 40_000)),
        ] {
            let limits = server_limits(flag, memory_gib << 30);
            assert_eq!((limits.connections, limits.streams), expected);
        }
    }
}
