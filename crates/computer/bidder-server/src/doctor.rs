//! The checks of `doctor bidder`.

use crate::{Account, Config, LocalRepositoryConfig, PublicConfig};
use atproto::{HttpClient, Resolver};
use bidder::{Bidder, Phase, Status};
use server_base::findings::{Checks, Finding};

/// Makes the checks that need no running bidder.
pub async fn check_offline(config: &Config) -> Vec<Finding> {
    let mut findings = vec![Finding::of_configuration(config.validate())];
    findings.extend(server_checks(config).run().await);
    findings
}

/// Returns the checks of a running bidder.
pub(crate) fn checks(config: &Config, bidder: &Bidder) -> Checks {
    let checks = server_checks(config);
    checks.register_encryption(&config.state_dir, config.key_file.as_deref());
    let status = bidder.watch_status();
    checks.register("offering", move || std::future::ready(vec![judge_offering(&status.borrow())]));
    checks
}

fn server_checks(config: &Config) -> Checks {
    let checks = Checks::default();
    checks.register_links(&config.link);
    if let Some(PublicConfig::Relay(relay)) = &config.public {
        checks.register_ingress_relay("ingress-relay", relay);
    }
    if let Account::Local(LocalRepositoryConfig { relay: Some(relay), .. }) = &config.identity.account {
        checks.register_ingress_relay("local-repository-relay", relay);
    }
    if let Some(server) = &config.stun_server {
        checks.register_stun(server);
    }
    let resolver = Resolver::new(HttpClient::new(config.identity.http.clone()), config.identity.resolver.clone());
    checks.register_sources(resolver, &config.relays, &config.jetstreams);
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
