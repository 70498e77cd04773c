//! The checks of `doctor bidder`.

use crate::{Account, Config, LocalRepositoryConfig, Options, PublicConfig};
use atproto::{HttpClient, Resolver};
use bidder::{Bidder, Phase, Status};
use futures_util::future::join_all;
use server_base::findings::{Checks, Finding, probe, servers};

/// Makes the checks that need no running bidder.
pub async fn check_offline(config: &Config, options: &Options) -> Vec<Finding> {
    let mut findings = vec![Finding::of_configuration(config.validate().and_then(|()| options.validate(config)))];
    findings.extend(server_checks(config, options).run().await);
    findings
}

/// Returns the checks of a running bidder.
pub(crate) fn checks(config: &Config, options: &Options, bidder: &Bidder) -> Checks {
    let checks = server_checks(config, options);
    let status = bidder.watch_status();
    checks.register("offering", move || std::future::ready(vec![judge_offering(&status.borrow())]));
    checks
}

fn server_checks(config: &Config, options: &Options) -> Checks {
    let checks = Checks::default();
    checks.register_with("link-relay", config.link.clone(), |link| async move {
        let tls = probe::client_tls(Some(&link));
        let relays: Vec<_> = link.relays.iter().map(|url| servers::check_link_relay(&tls, url)).collect();
        join_all(relays).await
    });
    checks.register_with("link-discovery", config.link.clone(), |link| async move {
        servers::check_link_discovery(&link).await.into_iter().collect()
    });
    let add_ingress_relay = |flag: &'static str, relay: &ingress_relay::RelayUrl| {
        checks.register_with(flag, relay.clone(), move |relay| async move {
            vec![servers::check_ingress_relay(flag, &probe::client_tls(None), &relay).await]
        });
    };
    if let Some(PublicConfig::Relay(relay)) = &options.public {
        add_ingress_relay("ingress-relay", relay);
    }
    if let Account::Local(LocalRepositoryConfig { relay: Some(relay), .. }) = &config.identity.account {
        add_ingress_relay("local-repository-relay", relay);
    }
    if let Some(server) = options.stun_server.clone() {
        checks.register_with("stun-server", server, |server| async move { vec![servers::check_stun(&server).await] });
    }
    let resolver = Resolver::new(HttpClient::new(config.identity.http.clone()), config.identity.resolver.clone());
    let sources = (resolver, config.relays.clone(), config.jetstreams.clone());
    checks.register_with("market-relay", sources, |(resolver, relays, jetstreams)| async move {
        servers::check_sources(resolver, &relays, &jetstreams).await
    });
    checks
}

fn judge_offering(status: &Status) -> Finding {
    const CHECK: &str = "offering";
    let message = &status.message;
    match status.phase {
        Phase::Ready if message.is_empty() => Finding::ok(CHECK, format!("it is published as {}", status.did)),
        Phase::Ready => Finding::warning(CHECK, message, "see `bidder status`"),
        Phase::Starting => Finding::unknown(CHECK, "it is not published yet", "run this command again"),
        Phase::Suspended => Finding::warning(CHECK, "the bidder is suspended", "run `bidder resume`"),
        Phase::SignInRequired => Finding::error(CHECK, "the bidder is not signed in", message),
        Phase::Unavailable => {
            let fix = "fix the other findings, and check the account's PDS";
            Finding::error(CHECK, format!("it cannot be published: {message}"), fix)
        }
    }
}
