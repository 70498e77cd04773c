//! The OAuth tokens with which a gateway rents for its users.

use super::*;
use crate::renting::{CLUSTER, create_pod, wait_for_event};
use e2e::Mode;
use e2e::market::Market;
use serde_json::json;

/// Shorter than the scaler's first backoff.
const RETRY_TIMEOUT: Duration = Duration::from_secs(12);

fn renting(market: &Market) -> Result<Value> {
    Ok(market.cli.json("whoami")?["market"].take())
}

mod long {
    use super::*;

    #[test]
    fn idle_tokens_are_refreshed_and_their_end_is_announced_shown_and_repaired() -> Result<()> {
        let market = Market::with_mode(Mode::ChildProcess, 0, &["--token-refresh-interval=1s"])?;
        let pds = &market.network.local;
        // The session must survive a refresh that a busy host delays.
        let idle_lifetime = Duration::from_secs(20);
        let login_command = format!("login {TENANT_HANDLE} --gateway {}", market.gateway.url);
        let renewal_link = format!("{}?renew=1&handle={TENANT_HANDLE}", market.gateway.url);
        assert_eq!(days_until(&renting(&market)?["signInExpiresAt"])?, 14);
        let kubectl = market.cluster(CLUSTER, &[])?;
        ensure!(!market.cli.run("cluster list")?.errors.contains("sign-in"));

        market.gateway.env.crash();
        backdate_sign_in(&market.gateway.env.directory().join("state"), "gateway/oauth/", 12)?;
        market.gateway.env.start()?;
        ensure!(market.cli.output("whoami")?.contains("needs a new sign-in before"));
        pds.set_session_lifetimes(Lifetimes::new(Duration::MAX, idle_lifetime), NO_REFRESH);
        // Renting still works, so `login` does not make a script wait.
        let login = market.cli.run(&login_command)?;
        ensure!(login.errors.contains(&renewal_link), "{}", login.errors);
        login.ok()?;
        market.sign_in(TENANT_HANDLE)?;
        std::thread::sleep(idle_lifetime + Duration::from_secs(2));
        let state = renting(&market)?;
        ensure!(state["signInRequired"] == false && state["signInExpiresSoon"] == false, "{state}");

        // The access token is still valid, so only the periodic refresh can notice this.
        pds.set_session_lifetimes(NO_REFRESH, NO_REFRESH);
        until("the end of the session", WAIT_TIMEOUT, || Ok(renting(&market)?["signInRequired"] == true))?;
        pds.set_session_lifetimes(Lifetimes::new(Duration::MAX, Duration::MAX), NO_REFRESH);
        ensure!(
            market.cli.output("whoami")?.contains("renting:      needs a new sign-in; run `socialweb-computer login")
        );
        ensure!(market.cli.run("cluster list")?.errors.contains("renting nodes needs a new sign-in"));

        create_pod(&kubectl)?;
        wait_for_event(&kubectl, "NotTriggerScaleUp", "has expired or does not permit renting")?;
        let login = market.cli.stream(&login_command)?;
        let prompt = login.wait_for_output("Waiting for the sign-in", WAIT_TIMEOUT)?;
        ensure!(prompt.contains(&renewal_link), "{prompt}");
        market.sign_in(TENANT_HANDLE)?;
        until("a new rental", RETRY_TIMEOUT, || {
            let output = market.gateway.call(&market.session, "getCluster", &json!({"name": CLUSTER}))?;
            Ok(output["cluster"]["status"]["rentals"].is_array())
        })?;
        let (status, text) = login.wait(WAIT_TIMEOUT)?;
        ensure!(status.success() && text.contains("logged in"), "{text}");
        Ok(())
    }
}
