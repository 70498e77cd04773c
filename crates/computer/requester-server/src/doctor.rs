//! The checks of `doctor requester`.

use super::Config;
use super::account::Account;
use applications::ComponentHandle;
use atproto::Resolver;
use server_base::findings::{Checks, Finding};

const SIGN_IN_CHECK: &str = "sign-in";
const RENTING_CHECK: &str = "renting";

/// Makes the checks that need no running requester.
pub async fn check_offline(config: &Config) -> Vec<Finding> {
    let resolver = match config.servers.resolver() {
        Ok(resolver) => resolver,
        Err(error) => return vec![Finding::of_configuration(Err(error))],
    };
    let mut findings = vec![Finding::of_configuration(config.validate())];
    findings.extend(server_checks(config, resolver).run().await);
    findings
}

/// Returns the checks of a running requester.
pub(super) fn checks(config: &Config, resolver: Resolver, account: Account, component: ComponentHandle) -> Checks {
    let checks = server_checks(config, resolver);
    checks.register_encryption(&config.state_dir, config.key_file.as_deref());
    checks.register_with(SIGN_IN_CHECK, account, |account| async move { vec![check_sign_in(&account).await] });
    checks.register(RENTING_CHECK, move || std::future::ready(vec![check_renting(&component)]));
    checks
}

fn server_checks(config: &Config, resolver: Resolver) -> Checks {
    let checks = Checks::default();
    checks.register_links(&config.links);
    if let Some(relay) = &config.rentals.ingress_relay {
        checks.register_ingress_relay("ingress-relay", relay);
    }
    // A requester with a password does not serve the sign-in page.
    if let Some(relay) = &config.sign_in_relay
        && config.password.is_none()
    {
        checks.register_ingress_relay("sign-in-relay", relay);
    }
    if let Some(server) = &config.servers.stun_server {
        checks.register_stun(server);
    }
    checks.register_sources(resolver, &config.relays, &config.jetstreams);
    checks
}

async fn check_sign_in(account: &Account) -> Finding {
    if let Err(error) = account.check_access().await {
        if error.is_retryable() {
            let message = format!("the account's access cannot be checked: {error}");
            return Finding::unknown(SIGN_IN_CHECK, message, "check the account's PDS and --plc-url");
        }
        return Finding::error(SIGN_IN_CHECK, error.to_string(), account.sign_in_fix());
    }
    if account.session_ends_soon().await {
        return Finding::warning(SIGN_IN_CHECK, "the sign-in ends soon", account.sign_in_fix());
    }
    Finding::ok(SIGN_IN_CHECK, format!("the requester is signed in as {}", account.did()))
}

fn check_renting(component: &ComponentHandle) -> Finding {
    for callee in [applications::names::VAULT, applications::names::REPOSITORY] {
        if let Err(denied) = component.link_to(callee).check() {
            let fix = "remove the link from spec.disabledLinks of the MarketRequester";
            return Finding::error(RENTING_CHECK, denied.to_string(), fix);
        }
    }
    if component.spec().suspend {
        let fix = "remove suspend from the spec of the MarketRequester, and from its spec.components";
        return Finding::warning(RENTING_CHECK, "the requester is suspended", fix);
    }
    Finding::ok(RENTING_CHECK, "the requester is not suspended")
}
