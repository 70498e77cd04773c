//! Tests of the settings that `--domain` derives, and of the instructions that it prints.

use super::{Directory, assert_error};
use crate::arguments::Command;
use crate::arguments::service::ServiceCommand;
use crate::serve::Setup;
use crate::serve::domain::all_addresses;
use host::config::Setting;
use server::Config;
use std::net::SocketAddr;

fn config(flags: &str) -> Config {
    let directory = Directory::with_file("domain = 'k8s.example.test'");
    let config = directory.serve(&flags.split_whitespace().collect::<Vec<_>>()).unwrap();
    config.validate().unwrap();
    config
}

/// Returns the URLs of the console, the API and the two relays.
fn urls(config: &Config) -> [String; 4] {
    let gateway = &config.gateway;
    let link_relay: &atproto::Url = &config.link.as_ref().unwrap().relays[0];
    let [console, api, link] =
        [gateway.public_url.as_ref().unwrap(), gateway.public_api_url.as_ref().unwrap(), link_relay]
            .map(atproto::http::origin);
    [console, api, link, config.renting.ingress_relay.as_ref().unwrap().to_string()]
}

fn expected_urls(port: &str) -> [String; 4] {
    ["", "api.", "link.", "vms."].map(|prefix| format!("https://{prefix}k8s.example.test{port}"))
}

#[test]
fn a_domain_without_acme_needs_certificate_files() {
    let directory = Directory::with_file("domain = 'k8s.example.test'");
    assert_error(directory.serve(&["--no-acme"]).unwrap().validate(), "--no-acme leaves it without a certificate");
}

#[test]
fn the_domain_alone_configures_a_public_server() {
    let config = config("");
    let [https, http] = [443, 80].map(|port| SocketAddr::new(all_addresses(), port));
    let ingress = &config.ingress;
    assert_eq!((config.api.listen, config.gateway.listen), (Some(https), https));
    assert_eq!(ingress.listen, [https, http]);
    assert_eq!(ingress.domain.as_deref(), Some("k8s.example.test"));
    assert_eq!(urls(&config), expected_urls(""));
    assert_eq!(config.relays.link.as_ref(), config.link.as_ref().unwrap().relays.first());
    assert_eq!(config.relays.ingress, config.renting.ingress_relay);
    assert!(config.certificates.is_some());
}

#[test]
fn explicit_flags_replace_derived_values() {
    let moved = config("--gateway-listen 127.0.0.1:8443 --ingress-listen 127.0.0.1:8080");
    assert_eq!(urls(&moved), expected_urls(":8443"));
    assert_eq!(moved.api.listen.unwrap().port(), 8443);
    assert_eq!(moved.ingress.listen.iter().map(SocketAddr::port).collect::<Vec<_>>(), [8443, 8080]);

    assert_eq!(urls(&config("--gateway-listen :8443 --public-url https://k8s.example.test")), expected_urls(""));
    assert_eq!(urls(&config("--listen :6443"))[1], "https://api.k8s.example.test:6443");
    assert_eq!(config("--gateway-listen 203.0.113.5:443").ingress.listen[1].to_string(), "203.0.113.5:80");

    let external = config("--link-relay https://link.test --ingress-relay https://vms.test");
    assert_eq!(urls(&external)[2..], ["https://link.test", "https://vms.test"]);
    assert!(external.relays.link.is_none() && external.relays.ingress.is_none());

    let pages = config("--pages-domain pages.test");
    assert_eq!(urls(&pages)[3], "https://vms.pages.test");
    assert_eq!(pages.ingress.domain.as_deref(), Some("pages.test"));
}

#[test]
fn the_domain_satisfies_the_flags_that_need_a_listener_or_a_relay() {
    let flags = "--allow-anyone --market-relay https://relay.test --load-balancer-ports 20000-20009 --link-udp :4000";
    assert!(config(flags).gateway.sign_in.anyone);
    let words = format!("socialweb-computer serve --domain a.test {flags}");
    crate::arguments::parse(words.split(' ').map(Into::into)).map(drop).unwrap();
}

#[test]
fn an_issuer_that_admits_anyone_needs_a_pages_domain() {
    let directory = Directory::with_file("domain = 'example.com'");
    let issuer = "[corp]\nurl = 'https://id.test'\nclient-id = 'a'\nclient-secret-file = 'secret'\nallow-anyone = true";
    std::fs::write(directory.path("issuers.toml"), issuer).unwrap();
    std::fs::write(directory.path("secret"), "value").unwrap();
    let flag = format!("--issuers-file={}", directory.path("issuers.toml").display());
    assert_error(directory.serve(&[&flag]).unwrap().validate(), "add --pages-domain");
    directory.serve(&[&flag, "--pages-domain=example.net"]).unwrap().validate().unwrap();
}

#[test]
fn the_check_rejects_unusable_names_and_addresses() {
    for (keys, expected) in [
        ("domain = 'a.test'\npages-domain = 'a.test'", "overlaps --domain"),
        ("domain = 'a.test'\npages-domain = 'pages.a.test'", "overlaps --domain"),
        ("domain = 'k8s.a.test'\npages-domain = 'a.test'", "overlaps --domain"),
        ("domain = 'example.com'\nallow-anyone = true", "add --pages-domain"),
        ("domain = 'example.com'\ningress-domain = 'apps.example.com'\nallow-anyone = true", "add --pages-domain"),
        ("domain = 'example.com'\ningress-domain = 'example.net'\nallow-anyone = true", "add --pages-domain"),
        ("pages-domain = 'a.test'", "keys are missing: domain"),
        ("domain = 'https://a.test'", "without a scheme"),
        ("domain = 'a.test'\ngateway-listen = ':0'", "a port other than 0"),
        ("domain = 'a.test'\nlisten = '127.0.0.1:6443'", "listens only on loopback"),
        ("name = 'https://a.test'", "expected an ASCII host name or an IP address"),
        ("name = 'a.test:6443'", "expected an ASCII host name or an IP address"),
    ] {
        assert_error(Directory::with_file(keys).serve(&[]).and_then(|config| config.validate()), expected);
    }
    let separate = "domain = 'example.com'\npages-domain = 'example.net'\nallow-anyone = true";
    Directory::with_file(separate).serve(&[]).unwrap().validate().unwrap();
    config("--pages-domain other-k8s.example.test --name ::1 --name *.a.test");
}

#[test]
fn the_instructions_name_the_records_the_ports_and_the_url() {
    let addresses = ["203.0.113.5", "203.0.113.6", "2001:db8::1"].map(|address| address.parse().unwrap());
    let print = |flags: &str, addresses| {
        let text = Setup::new(&config(flags), addresses).unwrap().to_string();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        print("--gateway-listen :443 --allow-account a.test", &addresses[..]),
        "Create these DNS records: NAME TYPE VALUE k8s.example.test A 203.0.113.5 *.k8s.example.test A 203.0.113.5 \
         Open these TCP ports: 80, 443 Then sign in at https://k8s.example.test, or run `socialweb-computer doctor` \
         to check the setup. An account gets 5 new certificates in 7 days. For one certificate that covers all \
         clusters and short names, create the record `_acme-challenge.k8s.example.test NS k8s.example.test.`, open \
         UDP and TCP port 53, and pass --acme-dns-listen 203.0.113.5."
    );
    for (flags, expected) in [
        ("--gateway-listen [::]:443", "*.k8s.example.test AAAA 2001:db8::1"),
        ("--gateway-listen 203.0.113.6:443", "*.k8s.example.test A 203.0.113.6"),
        ("--gateway-listen 10.0.0.1:443", "A (this host's public IPv4 address)"),
        ("--pages-domain pages.test", "*.pages.test A 203.0.113.5"),
        ("--load-balancer-ports 20000-20009", "80, 443, 20000-20009"),
        ("--allow-vouched-by a.test", "Add --pages-domain"),
        ("", "Add --allow-account"),
    ] {
        let text = print(flags, &addresses[..]);
        assert!(text.contains(expected), "{flags}: {text}");
    }
    assert!(!print("--allow-vouched-by a.test --pages-domain pages.test", &addresses[..]).contains("Add --"));

    let mut with_name_server = config("--pages-domain pages.test");
    with_name_server.acme_dns_listen = vec!["203.0.113.5:53".parse().unwrap()];
    let text = Setup::new(&with_name_server, &addresses).unwrap().to_string();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected = "_acme-challenge.pages.test NS k8s.example.test. Open these TCP ports: 53, 80, 443 Open these UDP";
    assert!(text.contains(expected) && !text.contains("--acme-dns-listen"), "{text}");
}

#[test]
fn a_port_that_pods_reach_trusts_no_proxy_on_this_host() {
    for flag in ["--gateway-trusted-proxy", "--ingress-trusted-proxy"] {
        let directory = Directory::with_file("domain = 'k8s.example.test'");
        for api in [":443", ":6443"] {
            let config = directory.serve(&[flag, "127.0.0.1", "--gateway-listen", ":443", "--listen", api]).unwrap();
            assert_error(config.validate(), &format!("{flag} 127.0.0.1 is an address of this host"));
        }
        config(&format!("{flag} 198.51.100.77"));
    }
}

#[test]
fn install_takes_the_flags_of_serve_and_checks_their_values() {
    let parse = |flags: &str| crate::arguments::parse(format!("socialweb-computer {flags}").split(' ').map(Into::into));
    let (_, parsed) = parse("service install gateway --allow-account a.test,b.test --no-prepare").unwrap();
    let Command::Service(ServiceCommand::Install(options)) = parsed else { panic!("{parsed:?}") };
    let accounts = Setting::new("allow-account", vec!["a.test".to_owned(), "b.test".to_owned()]);
    assert_eq!(options.settings.0, [Setting::new("no-prepare", Vec::new()), accounts]);
    let error = parse("service install gateway --domain https://a.test").err().unwrap().to_string();
    assert!(error.contains("'--domain <NAME>'") && error.contains("without a scheme"), "{error}");
}
