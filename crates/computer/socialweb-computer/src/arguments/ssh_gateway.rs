//! The flags of the SSH gateway, which rents a VM for each SSH session, and the arguments of the command that runs it.

use super::{ServeOptions, units};
use clap::builder::Resettable;
use clap::{Arg, Args, Subcommand};
use std::net::SocketAddr;

/// The flags of `serve`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "SSH gateway")]
pub(crate) struct SshFlags {
    /// Serve SSH on this address, and rent a VM for each session. Port 0 is the port of the last run, else a free one
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) ssh_listen: Option<SocketAddr>,
    /// The host name that the console shows for SSH [default: the host of --public-url]
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub(crate) ssh_public_host: Option<String>,
    /// The port that the console shows for SSH [default: the port of --ssh-listen]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) ssh_public_port: Option<u16>,
    /// The number of CPUs of each VM [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) ssh_vm_cpus: Option<u32>,
    /// The memory of each VM [default: 1Gi]
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) ssh_vm_memory: Option<u32>,
    /// The maximum duration of an SSH session
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub(crate) ssh_session_limit: u32,
    /// How long a VM that `LC_SESSION` names is kept without a session
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub(crate) ssh_idle_timeout: u32,
    /// How long a VM is kept after a session that sets `LC_KEEP_VM`
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub(crate) ssh_keep_limit: u32,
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

/// The subcommands of `run gateway`.
#[derive(Subcommand)]
pub(crate) enum RunGatewayCommand {
    /// Run `serve` with defaults for an SSH gateway, which rents a VM for each session. Accepts every flag of `serve`
    Ssh(Box<RunSshOptions>),
}

/// The flags of `serve`, with other defaults.
#[derive(Args, Debug)]
#[command(mut_args(adapt_flag))]
// clap does not count a default value as satisfying a requirement, here that of `--gateway-listen`.
#[command(mut_group("GatewayFlags", |group| group.requires(Resettable::Reset)))]
pub(crate) struct RunSshOptions {
    #[command(flatten)]
    pub(crate) serve: ServeOptions,
}

/// Sets the defaults of `run gateway ssh`, and leaves only the relevant flags in its help.
fn adapt_flag(flag: Arg) -> Arg {
    match flag.get_long().unwrap_or_default() {
        "ssh-listen" => flag.default_value("127.0.0.1:2222"),
        "gateway-listen" => flag.default_value("127.0.0.1:8788"),
        "max-local-nodes" => flag.default_value("0"),
        "max-accounts" => flag.default_value("64"),
        "market-relay" | "market-bidder" => flag.requires(Resettable::Reset),
        "link-relay" | "public-url" | "gateway-tls-cert" | "gateway-tls-key" => flag,
        "allow-account" | "allow-vouched-by" | "allow-anyone" => flag,
        name if name.starts_with("ssh-") => flag,
        _ => flag.hide(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    #[test]
    fn run_gateway_ssh_has_its_own_defaults() {
        let line =
            "ssh --market-relay https://relay.test --link-relay https://link.test --allow-vouched-by a.test --hold 1m";
        let matches = RunSshOptions::augment_args(Command::new("ssh")).try_get_matches_from(line.split(' ')).unwrap();
        let options = RunSshOptions::from_arg_matches(&matches).unwrap().serve;
        assert_eq!(options.ssh.ssh_listen, "127.0.0.1:2222".parse().ok());
        assert_eq!(options.gateway.gateway_listen, "127.0.0.1:8788".parse().ok());
        assert_eq!((options.renting.max_local_nodes, options.gateway.max_accounts, options.hold), (0, 64, 60));
    }
}
