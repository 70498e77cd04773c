//! The flags of the SSH gateway, which rents a VM for each SSH session.

use super::units;
use applications::SshSessions;
use clap::Args;
use server::config::SshConfig;
use std::net::SocketAddr;

/// The flags of `serve`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "SSH gateway")]
pub(crate) struct SshFlags {
    /// Serve SSH on this address, and rent a VM for each session. Port 0 is the port of the last run, else a free one
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    ssh_listen: Option<SocketAddr>,
    /// The host name that the console shows for SSH [default: the host of --public-url]
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    ssh_public_host: Option<String>,
    /// The port that the console shows for SSH [default: the port of --ssh-listen]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    ssh_public_port: Option<u16>,
    /// The number of CPUs of each VM [default: 1]
    #[arg(long, value_name = "N")]
    ssh_vm_cpus: Option<u32>,
    /// The memory of each VM [default: 1Gi]
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    ssh_vm_memory: Option<u32>,
    /// The maximum duration of an SSH session
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    ssh_session_limit: u32,
    /// How long a VM that `LC_SESSION` names is kept without a session
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    ssh_idle_timeout: u32,
    /// How long a VM is kept after a session that sets `LC_KEEP_VM`
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    ssh_keep_limit: u32,
}

impl SshFlags {
    /// Returns `None` without `--ssh-listen`.
    pub(crate) fn config(self) -> Option<SshConfig> {
        Some(SshConfig {
            listen: self.ssh_listen?,
            public_host: self.ssh_public_host,
            public_port: self.ssh_public_port,
            sessions: SshSessions {
                vm_cpus: self.ssh_vm_cpus,
                vm_memory_mib: self.ssh_vm_memory,
                limit_seconds: self.ssh_session_limit,
                idle_timeout_seconds: self.ssh_idle_timeout,
                keep_limit_seconds: self.ssh_keep_limit,
            },
        })
    }
}

fn parse_host(text: &str) -> Result<String, String> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || matches!(character, '.' | '-'));
    if is_valid || text.parse::<std::net::IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    Err("expected a host name or an IP address, without a port".to_owned())
}

fn parse_duration(text: &str) -> Result<u32, String> {
    let seconds = Some(units::seconds(text)?).filter(|seconds| (10..=720 * 3600).contains(seconds));
    seconds.ok_or_else(|| "must be from 10s to 720h".to_owned())
}
