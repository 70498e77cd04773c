//! The ways in which an invitation link ends, and its limits.

use super::mock::{Issuer, Product};
use super::{Fixture, accept, did_of, log_in, sign_in};
use anyhow::Result;
use e2e::gateway::{Credential, User, outcome, output, string};
use e2e::{WAIT_TIMEOUT, until};
use serde_json::{Value, json};

mod long {
    use super::*;

    #[test]
    fn an_invitation_admits_no_account_and_ends_with_its_time_cluster_or_creator() -> Result<()> {
        let issuer = Issuer::start(Product::Keycloak)?;
        let fixture = Fixture::start(&issuer.table("corp"), &["--allow-account=first.test"])?;
        let gateway = &fixture.gateway;
        let ann = sign_in(gateway, "corp", "ann")?;
        let bob = sign_in(gateway, "corp", "bob")?;
        let owner = did_of(gateway, &ann)?;
        let (cli, _) = log_in(gateway, &ann)?;
        let invite = |input: Value| gateway.call(&ann, "createInvitation", &input);
        let try_accept = |session: &Credential, invitation: &Value| -> Result<String> {
            Ok(outcome(&accept(gateway, session, &owner, &invitation["url"])?))
        };
        for return_to in ["//other.test", "https://other.test/", "download"] {
            let input = json!({"role": "view", "returnTo": return_to});
            assert_eq!(gateway.outcome(&ann, "createInvitation", &input)?, "400 InvalidRequest", "{return_to}");
        }

        // A refused attempt does not spend the link, which also works for an atproto account.
        let invitation = invite(json!({"role": "view"}))?;
        let stranger = User::create(&fixture.network, "stranger.test")?;
        assert_eq!(try_accept(&stranger.tokens(), &invitation)?, "403 Forbidden");
        assert_eq!(try_accept(&Credential::Anonymous, &invitation)?, "401 Unauthorized");
        assert_eq!(try_accept(&ann, &invitation)?, "400 InvalidRequest");
        User::create(&fixture.network, "first.test")?;
        let accepted = output(&accept(gateway, &gateway.sign_in("first.test")?, &owner, &invitation["url"])?)?;
        assert_eq!(accepted["name"], "corp:ann");

        let revoked = invite(json!({"role": "view"}))?;
        let id = string(&revoked["id"])?;
        assert!(cli.output("member invitation list")?.contains(&id));
        cli.output(&format!("member invitation revoke {id}"))?;
        let expired = invite(json!({"role": "view", "ttlSeconds": 1}))?;
        gateway.cluster(&ann, "shop")?;
        let of_deleted_cluster = invite(json!({"role": "view", "cluster": "shop"}))?;
        gateway.call(&ann, "deleteCluster", &json!({"name": "shop"}))?;
        until("the end of all invitations", WAIT_TIMEOUT, || Ok(cli.json("member invitation list")? == json!([])))?;
        gateway.cluster(&ann, "shop")?;
        for invitation in [&revoked, &expired, &of_deleted_cluster] {
            assert_eq!(try_accept(&bob, invitation)?, "404 NotFound", "{}", invitation["id"]);
        }

        // A second link lowers no role. The links of a member end with their membership.
        for role in ["admin", "view"] {
            assert_eq!(try_accept(&bob, &invite(json!({"role": role}))?)?, "200");
        }
        let (bob_cli, _) = log_in(gateway, &bob)?;
        bob_cli.output(&format!("member switch {owner}"))?;
        let left_behind = bob_cli.json("member invitation create --role admin")?;
        cli.output(&format!("member remove {}", did_of(gateway, &bob)?))?;
        assert_eq!(try_accept(&bob, &left_behind)?, "404 NotFound");

        let mut last = Value::Null;
        for _ in 0..50 {
            last = invite(json!({"role": "view"}))?;
        }
        assert_eq!(gateway.outcome(&ann, "createInvitation", &json!({"role": "view"}))?, "403 Forbidden");
        gateway.call(&ann, "revokeAllAccess", &json!({}))?;
        sign_in(gateway, "corp", "ann")?;
        assert_eq!(try_accept(&bob, &last)?, "404 NotFound");
        fixture.gateway.env.teardown()
    }
}
