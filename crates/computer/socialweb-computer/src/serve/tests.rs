//! Tests of configuration files: their check, and how `serve` combines them with its flags.

mod certificates;
mod domain;
mod preset;

use super::bidder::bidder_config;
use super::config_file::{merge, read};
use super::server_config;
use crate::arguments::bidder::BidderOptions;
use crate::arguments::{self, Command, ServeOptions};
use crate::paths::Paths;
use anyhow::Result;
use clap::FromArgMatches;
use host::ServerKind;
use server::Config;
use std::ffi::OsString;
use std::path::PathBuf;
use tempfile::TempDir;

/// A directory with a configuration file, and with the file `garbage`, for which `GARBAGE` stands.
struct Directory(TempDir);

impl Directory {
    fn with_file(content: &str) -> Self {
        let directory = Self(tempfile::tempdir().unwrap());
        std::fs::write(directory.path("garbage"), "\n[").unwrap();
        let content = content.replace("GARBAGE", directory.path("garbage").to_str().unwrap());
        std::fs::write(directory.path("config.toml"), format!("allow-unconfined-vms = true\n{content}")).unwrap();
        directory
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Converts the file and the flags as `serve --config-file` does.
    fn serve(&self, flags: &[&str]) -> Result<Config> {
        let (paths, command_line) = self.parse(flags)?;
        let matches = merge(&self.path("config.toml"), &command_line)?.matches(&[])?;
        server_config(&paths, ServeOptions::from_arg_matches(&matches)?)
    }

    fn bidder(&self) -> Result<bidder_server::Config> {
        let matches = read(&self.path("config.toml"), ServerKind::Bidder)?.matches(&[])?;
        bidder_config(&self.parse(&[])?.0, BidderOptions::from_arg_matches(&matches)?)
    }

    fn parse(&self, flags: &[&str]) -> Result<(Paths, clap::ArgMatches)> {
        let mut words: Vec<OsString> = vec!["socialweb-computer".into(), "serve".into()];
        for (flag, name) in [("--state", "state"), ("--cache", "cache"), ("--config-file", "config.toml")] {
            words.extend([flag.into(), self.path(name).into()]);
        }
        words.extend(flags.iter().map(OsString::from));
        let (global_flags, Command::Serve(command)) = arguments::parse(words)? else { panic!("the command is serve") };
        Ok((global_flags.paths, command.command_line.unwrap()))
    }
}

#[track_caller]
fn assert_error(result: Result<()>, expected: &str) {
    let error = format!("{:#}", result.expect_err(expected));
    assert!(error.contains(expected), "expected {expected:?} in {error:?}");
}

#[test]
fn the_check_rejects_what_the_server_would_reject() {
    let gateway = "listen = '0.0.0.0:6443'\ngateway-listen = '127.0.0.1:8788'\n";
    let public = format!("{gateway}public-url = 'https://console.example.test'\n");
    let renting = format!("{gateway}market-relay = 'https://relay.test'\n");
    let ssh = format!("{renting}link-relay = 'https://link.test'\nssh-listen = '127.0.0.1:0'\n");
    for valid in [gateway, &public, &ssh, "store = 'postgres://app@127.0.0.1/app?sslmode=prefer&connect_timeout=10'"] {
        let directory = Directory::with_file(valid);
        directory.serve(&[]).unwrap().validate().unwrap();
        assert!(!directory.path("state").exists() && !directory.path("cache").exists(), "the check wrote a file");
    }
    for (base, keys, expected) in [
        (gateway, "public-url = 'http://console.example.test'", "serves plain HTTP only on 127.0.0.1"),
        (gateway, "public-url = 'https://203.0.113.5'", "--public-url needs a host name"),
        ("", "gateway-listen = '127.0.0.1:0'\npublic-url = 'https://a.test'", "listens only on loopback"),
        (&public, "gateway-tls-cert = 'GARBAGE'\ngateway-tls-key = 'GARBAGE'", "no certificate in PEM format"),
        ("", "store = 'postgres://app@127.0.0.1/app?sslmode=on'", "sslmode must be"),
        ("", "store = 'postgresql://app@127.0.0.1/app?pool=10'", "PostgreSQL's parameters are"),
        ("", "store = 'postgres://app@127.0.0.1/app'\nvault = 'openbao'", "other replicas cannot read them"),
        ("", "vault = 'openbao'\nprevious-vault = 'openbao'", "must differ from --vault"),
        ("", "ingress-listen = '0.0.0.0:80'", "needs --ingress-domain"),
        (
            "ingress-listen = '127.0.0.1:0'\n",
            "ingress-tls-cert = 'GARBAGE'\ningress-tls-key = 'GARBAGE'",
            "cannot use --ingress-tls-cert",
        ),
        ("", "authentication-config = 'GARBAGE'", "the authentication configuration could not be loaded"),
        ("", "audit-policy-file = 'GARBAGE'\naudit-log-path = 'audit.log'", "is not a valid audit policy"),
        ("", "log = 'inof'", "inof"),
        ("backup-to = 'backups'\n", "backup-interval = 24", "add a unit, as in 24h"),
        ("", "default-node-provider = 'market'", "needs --market-relay or --market-bidder"),
        (&renting, "", "renting needs --link-relay"),
        (gateway, "ssh-listen = '127.0.0.1:0'", "the SSH gateway rents its VMs"),
        (&ssh, "ssh-vm-cpus = 0", "--ssh-vm-cpus or --ssh-vm-memory is invalid"),
    ] {
        let directory = Directory::with_file(&format!("{base}{keys}"));
        assert_error(directory.serve(&[]).and_then(|config| config.validate()), expected);
    }
}

#[test]
fn the_gateway_and_the_ingress_proxy_need_no_address() {
    let config = Directory::with_file("").serve(&["--allow-account=a.test", "--load-balancer-ports=20000"]).unwrap();
    config.validate().unwrap();
    let loopback = "127.0.0.1:0".parse().unwrap();
    assert_eq!(config.gateway.listen, loopback);
    assert_eq!(config.ingress.listen, [loopback]);
}

#[test]
fn only_a_flag_that_admits_accounts_makes_a_server_shared() {
    for (keys, expected) in [
        ("", false),
        ("gateway-listen = '127.0.0.1:8788'", false),
        ("domain = 'a.test'", false),
        ("allow-account = 'a.test'", true),
        ("allow-vouched-by = 'a.test'", true),
        ("allow-anyone = true", true),
        ("operator-account = 'a.test'", true),
    ] {
        assert_eq!(Directory::with_file(keys).serve(&[]).unwrap().admits_accounts(), expected, "{keys}");
    }
}

#[test]
fn the_check_rejects_the_state_directory_of_another_store() {
    let directory = Directory::with_file("store = 'postgres://app@127.0.0.1/app'");
    std::fs::create_dir_all(directory.path("state/store")).unwrap();
    assert_error(directory.serve(&[]).unwrap().validate(), "holds an embedded store");
}

#[test]
fn the_check_rejects_what_the_bidder_would_reject() {
    let check = |keys: &str| {
        let base = "cpus = 1\ndisk = '20Gi'\nlink-relay = 'https://link.test'";
        Directory::with_file(&format!("{base}\n{keys}")).bidder()?.validate()
    };
    check("memory = '1Gi'\naccount = 'bidder.test'").unwrap();
    for (keys, expected) in [
        ("memory = 16\naccount = 'bidder.test'", "--memory is 16 MiB"),
        ("memory = '1Gi'\naccount = 'bidder.test'\npassword-file = 'GARBAGE'", "must be the password"),
        ("memory = '1Gi'\naccount = 'bidder.test'\npolicy = 'everyone'", "invalid --policy"),
        ("memory = '1Gi'\nlocal-repository = '127.0.0.1:0'", "other hosts must reach the repository"),
    ] {
        assert_error(check(keys), expected);
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn the_check_rejects_an_unusable_firecracker() {
    let check = |keys: &str| {
        let base = "cpus = 1\nmemory = '1Gi'\ndisk = '20Gi'\nlink-relay = 'https://link.test'\naccount = 'bidder.test'";
        let keys = format!("{base}\nfirecracker = '/bin/echo'\n{keys}");
        Directory::with_file(&keys).bidder()?.validate()
    };
    check("vmm = 'qemu'").unwrap();
    assert_error(check("vmm = 'firecracker'"), "/bin/echo is not Firecracker");
    assert_error(check("vmm = 'firecracker'\nacceleration = 'emulation'"), "Firecracker needs KVM");
}

#[test]
fn flags_replace_the_keys_of_the_file() {
    let directory = Directory::with_file(
        "domain = 'a.test'\nhold = '5m'\nevent-ttl = 7\nname = ['a', 'b']\nauthentication-config = 'a'",
    );
    // `--pages-domain` requires `--domain`, which only the file has.
    let flags = ["--pages-domain=b.test", "--hold=1m", "--name=c", "--name=d", "--encryption-key-file=key"];
    let config = directory.serve(&flags).unwrap();
    assert_eq!(config.clusters.scaling.hold_seconds, 60);
    assert_eq!(config.api.options.event_lifetime.as_secs(), 7);
    assert_eq!(config.api.names, ["c", "d"]);
    assert_eq!(config.ingress.domain.as_deref(), Some("b.test"));
    // The server changes to the file's directory, which must not affect the path in a flag.
    assert_eq!(config.storage.key_file, Some(std::env::current_dir().unwrap().join("key")));
    assert_eq!(config.api.options.authentication_config, Some("a".into()));
}

#[test]
fn a_required_flag_must_be_on_the_command_line_or_in_the_file() {
    assert_error(Directory::with_file("").serve(&["--atproto-relay"]).map(drop), "keys are missing: domain");
    let error = arguments::parse(["socialweb-computer", "serve", "--atproto-relay"].map(OsString::from)).err().unwrap();
    assert_eq!(error.kind(), clap::error::ErrorKind::MissingRequiredArgument);
}

#[test]
fn the_check_leaves_the_content_of_a_pipe_for_the_server() {
    use std::io::{Write as _, read_to_string};
    use std::os::fd::AsRawFd as _;
    for flags in [&["--authentication-config"][..], &["--audit-log-path=audit.log", "--audit-policy-file"]] {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"content").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        Directory::with_file("").serve(&[flags, &[&path]].concat()).unwrap().validate().unwrap();
        assert_eq!(read_to_string(reader).unwrap(), "content");
    }
}
