//! Arguments of the `vm` commands, which rent plain VMs from other hosts (*bidders*) on the compute market.

use super::link::LinkArguments;
use super::remote::{RemoteFlags, parse_origin};
use super::renting::{parse_policy, parse_stun_server};
use super::units;
use atproto::{AtIdentifier, Network, Url};
use clap::{Args, Subcommand, ValueEnum};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

const LEASE_SECONDS: std::ops::RangeInclusive<u32> = 10..=86_400;

#[derive(Args, Debug)]
pub(crate) struct VmOptions {
    #[command(flatten)]
    pub(crate) progress: QuietFlag,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
    #[command(flatten)]
    pub(crate) dial: DialFlags,
    #[command(subcommand)]
    pub(crate) command: VmCommand,
}

#[derive(Args, Debug)]
pub struct QuietFlag {
    /// Do not show progress
    #[arg(short, long, global = true, help_heading = "Output")]
    pub quiet: bool,
}

#[derive(Subcommand, Debug)]
pub enum VmCommand {
    /// Rent a VM on the compute market, run a command or shell in it, and release it
    Run(Box<NewVmOptions>),
    #[command(flatten)]
    Existing(ExistingVmCommand),
}

#[derive(Args, Debug, Default, PartialEq)]
pub struct NewVmOptions {
    #[command(flatten)]
    pub vm: VmFlags,
    #[command(flatten)]
    pub(crate) session: SessionFlags,
}

/// Describes a new VM.
#[derive(Args, Debug, Default, PartialEq)]
#[command(next_help_heading = "New VM")]
pub struct VmFlags {
    /// The name of the VM, a DNS label [default: a random name]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: Option<String>,
    /// Keep the VM until `release` or its expiry. Without a command, exit when the VM is ready
    #[arg(long)]
    pub(crate) hold: bool,
    /// Release the VM this long after the request, such as 30m or 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_seconds)]
    pub(crate) expires_in: Option<u32>,
    /// The longest time that the VM is kept after this command is killed or loses its connection [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_lease, conflicts_with_all = ["hold", "allow_renting"])]
    pub(crate) lease: Option<u32>,
    /// CPU architecture, amd64 or arm64 [default: amd64]
    #[arg(long, value_name = "ARCH")]
    pub(crate) architecture: Option<node_api::Architecture>,
    /// Number of virtual CPUs [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<u32>,
    /// Memory size, such as 512Mi or 1.5Gi, rounded up to whole MiB. Here M and G also mean Mi and Gi [default: 1Gi]
    #[arg(long, alias = "memory", value_name = "SIZE", value_parser = units::vm_size)]
    pub(crate) mem: Option<String>,
    /// Disk size [default: 10Gi]
    #[arg(long, value_name = "SIZE", value_parser = units::vm_size)]
    pub(crate) disk: Option<String>,
    /// An image to boot instead of the bidder's own: the URL of its directory, and the digest of its image.json
    #[arg(long, value_name = "URL#SHA256", value_parser = parse_image)]
    pub(crate) image: Option<rental_client::Image>,
    /// A cloud-config file. It is published permanently, so it must not contain secrets
    #[arg(long, value_name = "FILE")]
    pub(crate) user_data: Option<PathBuf>,
    /// Publish --user-data without asking
    #[arg(long, requires = "user_data")]
    pub(crate) yes: bool,
    /// A file with OpenSSH public keys that may also log in as root
    #[arg(long = "ssh-key", value_name = "FILE")]
    pub(crate) ssh_keys: Vec<PathBuf>,
    /// A JSON or YAML list of files to deliver privately, each with a `path`, a `value` and an optional `mode`
    #[arg(long, value_name = "FILE")]
    pub(crate) secrets: Option<PathBuf>,
    /// If the VM cannot fetch --secrets, publish them in a record that is encrypted to the VM's key
    #[arg(long, requires = "secrets")]
    pub(crate) sealed_secrets: bool,
    /// Publish an HTTP port of the VM at an https URL, as in web:8080 or web:8080:opentunnel, or open any TCP port to `port-forward`, as in db:5432:webrtc
    #[arg(long = "tunnel", value_name = "TAG:PORT[:TRANSPORT]", value_parser = parse_tunnel)]
    pub(crate) tunnels: Vec<TunnelFlag>,
    /// The ingress relay that serves the URLs of --tunnel [default: the gateway's]
    #[arg(long, value_name = "URL", value_parser = parse_origin, requires = "tunnels")]
    pub ingress_relay: Option<Url>,
    /// The server for `--tunnel TAG:PORT:opentunnel` [default: opentunnel.xyz]
    #[arg(long, value_name = "URL", value_parser = parse_origin, requires = "tunnels")]
    pub(crate) opentunnel_server: Option<Url>,
    /// The policy that bids must satisfy: a built-in name or a workflow file [default: requester-tangled-vouch]
    #[arg(long, value_name = "NAME|FILE", value_parser = parse_policy, help_heading = "Compute market")]
    pub(crate) policy: Option<String>,
    /// An argument of the policy
    #[arg(long = "policy-arg", value_name = "KEY=VALUE", value_parser = parse_policy_argument, help_heading = "Compute market")]
    pub(crate) policy_args: Vec<(String, String)>,
    /// Rent only from these bidders, given as handles or DIDs
    #[arg(long = "bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input, help_heading = "Compute market")]
    pub bidders: Vec<AtIdentifier>,
    /// Never rent from these bidders
    #[arg(long = "deny-bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input, help_heading = "Compute market")]
    pub(crate) denied_bidders: Vec<AtIdentifier>,
    /// Serve a terminal in the gateway's web console [default: true with --hold on a gateway]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub terminal: Option<bool>,
    /// Let the VM rent further VMs as your agent until it expires. They are released with it
    #[arg(long, requires = "expires_in")]
    pub(crate) allow_renting: bool,
    /// Add a requester that rents one further VM after `vm start-requester`
    #[arg(long, requires = "allow_renting")]
    pub(crate) nested_requester: bool,
    /// A shell command that the VM runs as a service after `vm start-agent`. It is public
    #[arg(long, value_name = "COMMAND")]
    pub(crate) agent: Option<String>,
    /// A file in the VM with the agent's environment variables, usually one of --secrets
    #[arg(long, value_name = "PATH", requires = "agent")]
    pub(crate) agent_env_file: Option<String>,
    /// A program that the bidder must install in /usr/local/bin
    #[arg(long = "guest-tool", value_name = "NAME", value_delimiter = ',')]
    pub(crate) guest_tools: Vec<String>,
    /// How long the VM may take to boot [default: 10m, or 40m with --image]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_seconds)]
    pub(crate) ready_timeout: Option<u32>,
    /// Check the flags and files and print the request, without renting
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl VmFlags {
    pub(crate) fn has_tunnel(&self, transport: TunnelTransport) -> bool {
        self.tunnels.iter().any(|tunnel| tunnel.transport == transport)
    }

    /// Makes the HTTP tunnels use opentunnel, unless the flags name an ingress relay.
    pub fn default_to_opentunnel(&mut self) {
        if self.ingress_relay.is_some() {
            return;
        }
        for tunnel in &mut self.tunnels {
            if tunnel.transport == TunnelTransport::IngressRelay {
                tunnel.transport = TunnelTransport::Opentunnel;
            }
        }
    }

    /// Returns whether a tunnel relies on the requester's own ingress relay.
    pub fn needs_default_relay(&self) -> bool {
        self.has_tunnel(TunnelTransport::IngressRelay) && self.ingress_relay.is_none()
    }
}

/// A value of `--tunnel`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TunnelFlag {
    pub(crate) tag: String,
    pub(crate) port: u16,
    pub(crate) transport: TunnelTransport,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum TunnelTransport {
    IngressRelay,
    Opentunnel,
    Webrtc,
}

/// Selects the way in which the command reaches a VM.
#[derive(Args, Debug, Default)]
pub struct TransportFlags {
    /// The transport of SSH. With webrtc, a new VM gets a WebRTC tunnel to port 22
    #[arg(long, global = true, value_enum, default_value_t, help_heading = "Connection")]
    pub(crate) transport: Transport,
    /// The STUN server at which this computer and the VM learn their public addresses for WebRTC [default: the gateway's]
    #[arg(long, global = true, value_name = "HOST:PORT", value_parser = parse_stun_server, help_heading = "Connection")]
    pub stun_server: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, ValueEnum)]
pub(crate) enum Transport {
    #[default]
    Iroh,
    Webrtc,
}

/// Selects the command to run in a VM.
#[derive(Args, Debug, Default, PartialEq)]
pub struct SessionFlags {
    /// A shell command to run as root [default: an interactive shell]
    #[arg(long, value_name = "COMMAND", conflicts_with = "words", help_heading = "Session")]
    pub(crate) exec: Option<String>,
    /// Give the command a terminal. A shell gets one if standard input is a terminal
    #[arg(short, long, help_heading = "Session")]
    pub(crate) tty: bool,
    /// A program and its arguments. A single word is run as a shell command
    #[arg(last = true, value_name = "COMMAND", help_heading = "Session")]
    pub(crate) words: Vec<String>,
}

/// Selects the networks through which VMs are reached.
#[derive(Args, Debug)]
#[command(
    next_help_heading = "Connection",
    mut_arg("link_relay", |flag| flag.global(true).help("A link relay to trust even if its address is private")),
    mut_arg("link_relay_ca", |flag| flag.global(true).help("PEM certificate of a private CA that signed the relay's certificate")),
    mut_arg("link_udp", |flag| flag.global(true)),
    mut_arg("link_discovery", |flag| flag.global(true)),
)]
pub struct DialFlags {
    /// A private network that VMs and their link relays may be in
    #[arg(long = "atproto-allow-network", global = true, value_name = "CIDR")]
    pub(crate) allowed_networks: Vec<Network>,
    #[command(flatten)]
    pub ssh: TransportFlags,
    #[command(flatten)]
    pub link: LinkArguments,
}

#[derive(Subcommand, Debug)]
pub enum ExistingVmCommand {
    /// List your VMs
    List {
        /// Include the VMs that ended in the last day
        #[arg(short, long, help_heading = "Output")]
        all: bool,
    },
    /// Run a command or a shell in a VM, and keep the VM
    Ssh {
        #[command(flatten)]
        vm: VmName,
        /// Give the command a terminal. A shell gets one if standard input is a terminal
        #[arg(short, long, help_heading = "Session")]
        tty: bool,
        /// A program and its arguments. A single word is run as a shell command [default: an interactive shell]
        #[arg(trailing_var_arg = true, value_name = "COMMAND")]
        words: Vec<String>,
    },
    /// Connect standard input and output to a VM's SSH server, as a ProxyCommand of OpenSSH
    Proxy(VmName),
    /// Forward a local port to a WebRTC tunnel of a VM
    PortForward {
        #[command(flatten)]
        vm: VmName,
        /// The tag of a tunnel from `vm run --tunnel TAG:PORT:webrtc`
        #[arg(value_name = "TAG")]
        tag: String,
        /// The local port. With 0, a free one is chosen
        #[arg(long, value_name = "[IP:]PORT", default_value = "127.0.0.1:0", value_parser = parse_listen, help_heading = "Session")]
        listen: SocketAddr,
    },
    /// Print an OpenSSH configuration for a VM, for use with ssh, scp and rsync
    SshConfig(VmName),
    /// Start the agent of a VM from `vm run --agent`
    StartAgent(VmName),
    /// Start the nested requester of a VM from `vm run --nested-requester`
    StartRequester(VmName),
    /// Continue a request whose command was killed: wait for the VM, run a command or shell, and release the VM unless
    /// it is held
    Resume {
        #[command(flatten)]
        vm: VmName,
        #[command(flatten)]
        session: SessionFlags,
    },
    /// Release VMs. Their disks are deleted
    Release {
        /// The names of the VMs
        #[arg(required = true, value_name = "NAME", value_parser = parse_name)]
        names: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub struct VmName {
    /// The name of the VM
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: String,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_label = (1..=63).contains(&text.len())
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_label.then(|| text.to_owned()).ok_or("use up to 63 lower-case letters, digits and inner hyphens")
}

fn parse_positive_seconds(text: &str) -> Result<u32, String> {
    Some(units::seconds(text)?).filter(|seconds| *seconds > 0).ok_or_else(|| "must be at least 1s".to_owned())
}

fn parse_lease(text: &str) -> Result<u32, String> {
    let seconds = Some(units::seconds(text)?).filter(|seconds| LEASE_SECONDS.contains(seconds));
    seconds.ok_or_else(|| "must be from 10s to 24h".to_owned())
}

fn parse_image(text: &str) -> Result<rental_client::Image, &'static str> {
    let (url, digest) = text.rsplit_once(['#', '@']).ok_or("append # and the manifest's SHA-256 digest to the URL")?;
    Ok(rental_client::Image { url: url.to_owned(), sha256: digest.trim_start_matches("sha256:").to_ascii_lowercase() })
}

fn parse_tunnel(text: &str) -> Result<TunnelFlag, String> {
    const EXPECTED: &str = "expected a tag and a port from 1 to 65535, such as web:8080 or db:5432:webrtc";
    let (tag, rest) = text.split_once(':').ok_or(EXPECTED)?;
    let (port, transport) = rest.split_once(':').unwrap_or((rest, "https"));
    let port = port.parse().ok().filter(|port| *port > 0).ok_or(EXPECTED)?;
    let transport = match transport {
        "https" => TunnelTransport::IngressRelay,
        "opentunnel" => TunnelTransport::Opentunnel,
        "webrtc" => TunnelTransport::Webrtc,
        _ => {
            return Err(format!(
                "the transport {transport:?} is not supported; use https (an ingress relay), opentunnel or webrtc"
            ));
        }
    };
    Ok(TunnelFlag { tag: tag.to_owned(), port, transport })
}

fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    let on_loopback = text.parse::<u16>().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    on_loopback.or_else(|_| text.parse()).map_err(|_| "expected a port, or an IP address and a port")
}

fn parse_policy_argument(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}
