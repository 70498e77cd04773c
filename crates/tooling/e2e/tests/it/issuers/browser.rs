//! An invitation in Chromium, with npm's `oidc-provider` as the issuer. The scenario is `console/invitation.ts`.

use super::Fixture;
use super::mock::{CLIENT_ID, CLIENT_SECRET};
use anyhow::Result;
use e2e::WAIT_TIMEOUT;
use e2e::gateway::User;
use e2e::interop::start_script;
use serde_json::json;

mod long {
    use super::*;

    #[test]
    fn a_new_colleague_follows_an_invitation_signs_in_and_lands_on_its_path() -> Result<()> {
        let mut issuer =
            start_script("oidc-issuer.ts", &json!({"clientId": CLIENT_ID, "clientSecret": CLIENT_SECRET}))?;
        let url = issuer.wait_for_rest_of_line("issuer at ", WAIT_TIMEOUT)?;
        let table = format!(
            "[corp]\nurl = '{url}'\nlabel = 'Corp'\nclient-id = '{CLIENT_ID}'\nclient-secret-file = 'secret'\n\
             allow-groups = ['staff']\n"
        );
        let fixture = Fixture::start(&table, &["--allow-account=first.test"])?;
        issuer.write_stdin(&format!("{}\n", fixture.gateway.url.join("/oauth/callback/corp")?))?;
        issuer.wait_for_output("issuer ready", WAIT_TIMEOUT)?;
        User::create(&fixture.network, "first.test")?;
        crate::console::run_on("invitation", &fixture.gateway, json!({"handle": "first.test"}))?;
        fixture.gateway.env.teardown()
    }
}
