//! `--market-preset`, which supplies the servers of a known market for the flags that were left out.

use super::ServeOptions;
use super::bidder::BidderOptions;
use super::link::LinkArguments;
use super::requester::RequesterOptions;
use super::vm::{BackendFlags, VmFlags};
use clap::ValueEnum;
use ingress_relay::RelayUrl;
use std::fmt::Debug;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MarketPreset {
    Public,
}

struct Servers {
    market_relays: &'static [&'static str],
    jetstreams: &'static [&'static str],
    link_relays: &'static [&'static str],
    link_discovery: &'static str,
    /// It carries only text, so the tunnels of VMs use opentunnel instead.
    ingress_relay: &'static str,
    stun_server: &'static str,
}

/// The defaults of the market's other implementation.
const PUBLIC: Servers = Servers {
    market_relays: &["https://relay.mini-cloud-0002.chadig.com"],
    jetstreams: &["wss://jetstream.us-east.bsky.network", "wss://jetstream.us-west.bsky.network"],
    // iroh's own URLs have the trailing dot. Without it, the same relay in a peer's ticket would count as another one.
    link_relays: &[
        "https://use1-1.relay.n0.iroh.link.",
        "https://usw1-1.relay.n0.iroh.link.",
        "https://euc1-1.relay.n0.iroh.link.",
        "https://aps1-1.relay.n0.iroh.link.",
    ],
    link_discovery: "https://dns.iroh.link/pkarr",
    ingress_relay: "https://xrpc.fedproxy.com",
    stun_server: "stun.cloudflare.com:3478",
};

/// Returns whether this is the public market's ingress relay, which carries only text.
pub(crate) fn is_public_ingress_relay(relay: &RelayUrl) -> bool {
    *relay == parse::<RelayUrl>(PUBLIC.ingress_relay)
}

impl MarketPreset {
    fn servers(self) -> &'static Servers {
        match self {
            Self::Public => &PUBLIC,
        }
    }
}

impl Servers {
    fn fill_link(&self, flags: &mut LinkArguments) {
        fill_list(&mut flags.link_relay, self.link_relays);
        fill(&mut flags.link_discovery, self.link_discovery);
    }
}

impl ServeOptions {
    /// Returns whether the preset will supply the ingress relay, which is unfit for tunnels. Call it before `apply_preset`.
    pub(crate) fn defaults_to_opentunnel(&self) -> bool {
        self.renting.market_preset.is_some() && self.renting.ingress_relay.is_none() && self.domain.domain.is_none()
    }

    pub(crate) fn apply_preset(&mut self) {
        let Some(servers) = self.renting.market_preset.map(MarketPreset::servers) else { return };
        fill_list(&mut self.renting.market_relays, servers.market_relays);
        fill_list(&mut self.renting.market_jetstreams, servers.jetstreams);
        fill(&mut self.renting.stun_server, servers.stun_server);
        fill(&mut self.link.link_discovery, servers.link_discovery);
        // With a domain, the server runs these relays itself.
        if self.domain.domain.is_none() {
            fill_list(&mut self.link.link_relay, servers.link_relays);
            fill(&mut self.renting.ingress_relay, servers.ingress_relay);
        }
    }
}

impl BidderOptions {
    pub(crate) fn with_preset(mut self) -> Self {
        let Some(servers) = self.market_preset.map(MarketPreset::servers) else { return self };
        servers.fill_link(&mut self.link);
        fill_list(&mut self.relays, servers.market_relays);
        fill(&mut self.stun_server, servers.stun_server);
        if !self.market_full_firehose {
            fill_list(&mut self.jetstreams, servers.jetstreams);
        }
        if self.public.public_listen.is_none() {
            fill(&mut self.public.ingress_relay, servers.ingress_relay);
        }
        if self.identity.local_repository.is_some() && self.identity.local_repository_url.is_none() {
            fill(&mut self.identity.local_repository_relay, servers.ingress_relay);
        }
        self
    }
}

impl RequesterOptions {
    /// Returns whether the preset will supply the ingress relay, which is unfit for tunnels. Call it before `apply_preset`.
    pub(crate) fn defaults_to_opentunnel(&self) -> bool {
        self.market_preset.is_some() && self.ingress_relay.is_none()
    }

    pub(crate) fn apply_preset(&mut self) {
        let Some(servers) = self.market_preset.map(MarketPreset::servers) else { return };
        servers.fill_link(&mut self.link);
        fill_list(&mut self.relays, servers.market_relays);
        fill_list(&mut self.jetstreams, servers.jetstreams);
        fill(&mut self.stun_server, servers.stun_server);
        fill(&mut self.ingress_relay, servers.ingress_relay);
        fill(&mut self.sign_in_relay, servers.ingress_relay);
    }
}

impl BackendFlags {
    /// `vm` is the VM that the command rents, if it rents one.
    pub(crate) fn apply_preset(&mut self, vm: Option<&mut VmFlags>) -> anyhow::Result<()> {
        let Some(servers) = self.market_preset.map(MarketPreset::servers) else { return Ok(()) };
        anyhow::ensure!(self.account.is_some(), "--market-preset needs --account; a gateway has its own market");
        servers.fill_link(&mut self.dial.link);
        fill_list(&mut self.relays, servers.market_relays);
        fill_list(&mut self.jetstreams, servers.jetstreams);
        fill(&mut self.dial.ssh.stun_server, servers.stun_server);
        if let Some(vm) = vm {
            vm.default_to_opentunnel();
        }
        Ok(())
    }
}

fn fill<T: FromStr<Err: Debug>>(flag: &mut Option<T>, value: &str) {
    flag.get_or_insert_with(|| parse(value));
}

fn fill_list<T: FromStr<Err: Debug>>(flag: &mut Vec<T>, values: &[&str]) {
    if flag.is_empty() {
        flag.extend(values.iter().copied().map(parse::<T>));
    }
}

fn parse<T: FromStr<Err: Debug>>(value: &str) -> T {
    value.parse().expect("the values of a preset are valid")
}

/// These tests only convert flags. A server that started with the preset would contact public hosts.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::vm::VmCommand;
    use crate::arguments::{self, Command};
    use clap::FromArgMatches;

    fn vm_flags(line: &str) -> anyhow::Result<(BackendFlags, VmFlags)> {
        let words = ["socialweb-computer", "vm", "run"].into_iter().chain(line.split_whitespace());
        let (_, Command::Vm(mut options)) = arguments::parse(words.map(std::ffi::OsString::from))? else {
            panic!("not vm")
        };
        let VmCommand::Run(mut new) = options.command else { panic!("not run") };
        options.backend.apply_preset(Some(&mut new.vm))?;
        Ok((options.backend, new.vm))
    }

    #[test]
    fn a_requester_takes_its_servers_from_the_preset() {
        let words = "socialweb-computer requester run --account a.test --market-preset public".split(' ');
        let (_, command) = arguments::parse(words.map(std::ffi::OsString::from)).unwrap();
        let Command::Requester(arguments::requester::RequesterCommand::Run(flags)) = command else {
            panic!("{command:?}")
        };
        let config = crate::serve::requester::config("/state".into(), *flags).unwrap();
        assert_eq!(config.relays.len(), PUBLIC.market_relays.len());
        assert_eq!(config.links.relays.len(), PUBLIC.link_relays.len());
        assert_eq!(config.sign_in_relay, Some(parse(PUBLIC.ingress_relay)));
        assert!(config.rentals.default_to_opentunnel);
        // VMs that rent further VMs still need the relay.
        assert!(is_public_ingress_relay(&config.rentals.ingress_relay.unwrap()));
    }

    #[test]
    fn tunnels_use_opentunnel_unless_a_flag_selects_a_relay() {
        let rent = "--account a.test --market-preset public --tunnel web:80";
        let (_, vm) = vm_flags(rent).unwrap();
        assert!(vm.ingress_relay.is_none() && !vm.needs_default_relay());

        for (flags, expected) in [
            ("--market-preset public", true),
            ("--market-preset public --ingress-relay https://own.test", false),
            ("--market-preset public --domain example.test", false),
            ("", false),
        ] {
            let line = format!("serve {flags}");
            let command = crate::serve::service::flags(host::ServerKind::Gateway);
            let matches = command.try_get_matches_from(line.split_whitespace()).unwrap();
            let options = ServeOptions::from_arg_matches(&matches).unwrap();
            assert_eq!(options.defaults_to_opentunnel(), expected, "{flags}");
        }
    }

    #[test]
    fn a_vm_command_uses_the_preset_only_on_request_and_with_an_account() {
        let (flags, _) = vm_flags("--account a.test --market-preset public --link-discovery https://own.test").unwrap();
        assert_eq!((flags.relays.len(), flags.jetstreams.len(), flags.dial.link.link_relay.len()), (1, 2, 4));
        assert_eq!(flags.dial.link.link_discovery, Some(parse("https://own.test")));
        assert_eq!(flags.dial.ssh.stun_server.as_deref(), Some(PUBLIC.stun_server));

        let (flags, vm) = vm_flags("--account a.test").unwrap();
        assert!(flags.relays.is_empty() && flags.jetstreams.is_empty() && !flags.dial.link.is_configured());
        assert_eq!((flags.dial.link.link_discovery, flags.dial.ssh.stun_server, vm.ingress_relay), (None, None, None));
        assert!(vm_flags("--market-preset public").unwrap_err().to_string().contains("needs --account"));
    }
}
