//! The differences between issuers, and the checks of the code flow.

use super::mock::{IN_MANY_GROUPS, Issuer, IssuerState, OUTSIDER, PENDING, Product};
use super::{Fixture, authorize, did_of, expect_refusal, follow, location, sign_in, try_sign_in};
use anyhow::{Context, Result};
use atproto::{Curve, SigningKey, Url};
use e2e::gateway::{Credential, cookie, outcome};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns a callback in which one parameter has another value.
fn with_parameter(callback: &Url, name: &str, value: &str) -> Url {
    let mut changed = callback.clone();
    let others = callback.query_pairs().filter(|(other, _)| other != name);
    changed.query_pairs_mut().clear().extend_pairs(others).append_pair(name, value);
    changed
}

mod long {
    use super::*;

    #[test]
    fn each_product_admits_a_member_and_refuses_an_outsider() -> Result<()> {
        let products = [
            ("google", Product::Google, "google:ann@corp.test"),
            ("entra", Product::Entra, "entra:ann@corp.test"),
            ("keycloak", Product::Keycloak, "keycloak:ann"),
            ("authelia", Product::Authelia, "authelia:ann@corp.test"),
            ("gitlab", Product::Gitlab, "gitlab:ann"),
            ("github", Product::Github, "github:ann"),
        ];
        let mut issuers = Vec::new();
        let mut tables = String::new();
        for (name, product, _) in products {
            let issuer = Issuer::start(product)?;
            tables.push_str(&issuer.table(name));
            issuers.push(issuer);
        }
        let fixture = Fixture::start(&tables, &[])?;
        let gateway = &fixture.gateway;
        let description = gateway.call(&Credential::Anonymous, "describeSignIn", &json!({}))?;
        assert_eq!(description["issuers"].as_array().map(Vec::len), Some(products.len()));
        assert_eq!(description["atproto"], false);
        let mut dids = BTreeSet::new();
        for (name, _, shown_name) in products {
            let account = gateway.call(&sign_in(gateway, name, "ann")?, "getSession", &json!({}))?;
            assert_eq!((&account["name"], &account["handle"]), (&json!(shown_name), &Value::Null));
            assert!(dids.insert(account["did"].to_string()), "one address has joined the accounts of two issuers");
            expect_refusal(gateway, &try_sign_in(gateway, name, OUTSIDER)?, "`allow-groups`").context(name)?;
        }

        // Entra's subject changes with the client ID, and an address can pass to another person.
        let ann_did = did_of(gateway, &sign_in(gateway, "entra", "ann")?)?;
        issuers[1].state().token_changes = json!({"sub": "another", "email": "ann@corp.test"});
        assert_eq!(did_of(gateway, &sign_in(gateway, "entra", "ann")?)?, ann_did);
        assert_ne!(did_of(gateway, &sign_in(gateway, "entra", "bob")?)?, ann_did);
        expect_refusal(gateway, &try_sign_in(gateway, "entra", IN_MANY_GROUPS)?, "`groups-claim = \"roles\"`")?;

        for (groups, expected) in [(json!(["platform"]), "Full group path"), (Value::Null, "need a mapper")] {
            issuers[2].state().token_changes = json!({"groups": groups});
            expect_refusal(gateway, &try_sign_in(gateway, "keycloak", "bob")?, expected)?;
        }

        sign_in(gateway, "github", "tom")?;
        expect_refusal(gateway, &try_sign_in(gateway, "github", PENDING)?, "no active membership")?;
        issuers[5].state().is_unapproved = true;
        expect_refusal(gateway, &try_sign_in(gateway, "github", "bob")?, "approved the OAuth app")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_token_or_a_callback_for_another_sign_in_is_refused() -> Result<()> {
        let issuer = Issuer::start(Product::Authelia)?;
        let other = Issuer::start(Product::Keycloak)?;
        let fixture = Fixture::start(&(issuer.table("corp") + &other.table("other")), &[])?;
        let gateway = &fixture.gateway;
        let other_url = other.state().url.clone();
        for changes in [
            json!({"aud": "another"}),
            json!({"aud": ["gateway", "another"], "azp": "another"}),
            json!({"nonce": "another"}),
            json!({"iss": other_url}),
            json!({"exp": 1}),
        ] {
            issuer.state().token_changes = changes.clone();
            expect_refusal(gateway, &try_sign_in(gateway, "corp", "ann")?, "ID token is not valid").context(changes)?;
        }
        issuer.state().token_changes = Value::Null;
        issuer.state().foreign_key = Some(SigningKey::generate(Curve::P256));
        expect_refusal(gateway, &try_sign_in(gateway, "corp", "ann")?, "ID token is not valid")?;
        issuer.state().foreign_key = None;
        issuer.state().userinfo_changes = json!({"sub": "bob"});
        expect_refusal(gateway, &try_sign_in(gateway, "corp", "ann")?, "describes another person")?;
        issuer.state().userinfo_changes = Value::Null;

        let start = |name: &str| authorize(gateway, &json!({"issuer": name}), "ann");
        let (browser, callback) = start("corp")?;
        let (other_browser, other_callback) = start("corp")?;
        expect_refusal(
            gateway,
            &follow(gateway, &browser, &with_parameter(&callback, "state", "a"))?,
            "SignInExpired",
        )?;
        expect_refusal(gateway, &follow(gateway, &browser, &other_callback)?, "SignInExpired")?;
        // The second visit needs the same browser as the first.
        let second_visit = location(&gateway.get(&browser, callback.as_str())?)?;
        expect_refusal(gateway, &gateway.get(&other_browser, &second_visit)?, "SignInExpired")?;
        expect_refusal(gateway, &follow(gateway, &browser, &callback)?, "SignInExpired")?;

        // The code of one attempt does not match the verifier of another.
        let (browser, callback) = start("corp")?;
        let (_, other_callback) = start("corp")?;
        let (_, code) = other_callback.query_pairs().find(|(name, _)| name == "code").context("no code")?;
        let swapped = with_parameter(&callback, "code", &code);
        expect_refusal(gateway, &follow(gateway, &browser, &swapped)?, "refused to issue tokens")?;

        let (browser, mut callback) = start("corp")?;
        callback.set_path("/oauth/callback/other");
        expect_refusal(gateway, &follow(gateway, &browser, &callback)?, "came from another issuer")?;
        let (browser, callback) = start("other")?;
        let renamed = with_parameter(&callback, "iss", "https://other.test");
        expect_refusal(gateway, &follow(gateway, &browser, &renamed)?, "came from another issuer")?;

        for return_to in ["//other.test", "/\\other.test", "https://other.test/", "javascript:a()"] {
            let response = gateway.request_sign_in(&json!({"issuer": "corp", "returnTo": return_to}))?;
            assert_eq!(outcome(&response), "400 InvalidRequest", "{return_to}");
        }
        assert_eq!(outcome(&gateway.request_sign_in(&json!({"issuer": "absent"}))?), "400 InvalidRequest");
        assert_eq!(gateway.env.run(&["admin", "account", "list"])?.trim(), "no accounts");

        // A sign-in outlasts the process that started it, and keeps its destination.
        let input = json!({"issuer": "corp", "returnTo": "/?return=%2Fdownload"});
        let (browser, callback) = authorize(gateway, &input, "ann")?;
        fixture.restart_with(&issuer.table("corp"))?;
        let response = follow(gateway, &browser, &callback)?;
        let destination = location(&response)?;
        let (page, _) = destination.split_once("#session-key=").context("the redirect has no session key")?;
        assert_eq!(page, gateway.url.join("/?return=%2Fdownload")?.as_str());
        did_of(gateway, &cookie(&response)?)?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_error_of_a_misconfigured_issuer_names_the_setting() -> Result<()> {
        let [scoped, unknown, broken] =
            [Issuer::start(Product::Google)?, Issuer::start(Product::Gitlab)?, Issuer::start(Product::Gitlab)?];
        let github = Issuer::start(Product::Github)?;
        let without_rules = Issuer::start(Product::Keycloak)?;
        let tables = [
            scoped.table("scoped") + "scopes = ['email', 'groups']\n",
            unknown.table("unknown").replace("'secret'", "'wrong-secret'"),
            github.table("github").replace("'secret'", "'wrong-secret'"),
            broken.table("broken"),
            without_rules.table("tenant").replace("/realms/corp", "/realms/other"),
            without_rules.table("closed").replace("allow-groups", "# allow-groups"),
        ];
        let fixture = Fixture::start(&tables.concat(), &[])?;
        let gateway = &fixture.gateway;
        for (name, expected) in [
            ("scoped", "`scopes`"),
            ("unknown", "`client-secret-file`"),
            ("github", "`client-secret-file`"),
            ("closed", "`allow-groups`"),
        ] {
            expect_refusal(gateway, &try_sign_in(gateway, name, "ann")?, expected).context(name)?;
        }
        let refused = gateway.request_sign_in(&json!({"issuer": "tenant"}))?;
        assert!(String::from_utf8_lossy(&refused.body).contains("set `url`"), "{}", outcome(&refused));

        let expect_after = |change: fn(&mut IssuerState), expected: &str| -> Result<()> {
            let (browser, callback) = authorize(gateway, &json!({"issuer": "broken"}), "ann")?;
            change(&mut broken.state());
            expect_refusal(gateway, &follow(gateway, &browser, &callback)?, expected)
        };
        expect_after(|issuer| issuer.uses_shared_secret = true, "signing key")?;
        // Okta fails the token request of a person with more than 100 groups.
        expect_after(|issuer| issuer.token_error = Some("server_error"), "more than 100 groups")?;
        expect_after(|issuer| issuer.is_down = true, "unreachable or failing")?;

        let report: Value = serde_json::from_str(&gateway.env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
        let findings = report["findings"].as_array().context("the report has no findings")?;
        for (name, severity) in
            [("scoped", "ok"), ("github", "ok"), ("closed", "warning"), ("tenant", "error"), ("broken", "error")]
        {
            let is_about = |finding: &&Value| {
                finding["message"].as_str().is_some_and(|text| text.starts_with(&format!("{name}: ")))
            };
            let finding = findings.iter().find(is_about).context(name)?;
            assert_eq!((&finding["check"], &finding["severity"]), (&json!("issuers"), &json!(severity)), "{finding}");
        }
        fixture.gateway.env.teardown()
    }
}
