//! The owner sees who has created each token, and revokes all that a removed member has left.

mod long {
    use crate::remote_cli::Fixture;
    use anyhow::{Result, bail, ensure};
    use e2e::Mode;
    use e2e::gateway::{Credential, block_on, string};
    use http::StatusCode;
    use serde_json::{Value, json};

    /// Makes `second.test` an administrator who has created the rule `github`, and returns their credential.
    fn add_administrator(fixture: &Fixture) -> Result<Credential> {
        let gateway = &fixture.gateway;
        fixture.user("second.test")?;
        let Credential::Bearer(session) = gateway.device_login(&gateway.sign_in("second.test")?, "second.test")? else {
            bail!("a device login has returned no bearer token");
        };
        fixture.cli.output("member add second.test --role admin")?;
        let member = Credential::Bearer(::gateway::select_account(&session, Some(&fixture.user("first.test")?.did)));
        let oidc = json!({"issuer": "https://ci.test", "claims": {"repository_id": "7"}});
        let rule = json!({"name": "github", "actions": ["deploy"], "clusters": ["pr-*"], "oidc": oidc});
        gateway.call(&member, "createToken", &rule)?;
        Ok(member)
    }

    fn start_webhook() -> Result<String> {
        let router = axum::Router::new().fallback(|_notification: String| async { StatusCode::NO_CONTENT });
        let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let origin = format!("http://{}", listener.local_addr()?);
        block_on(async {
            runtime::spawn(axum::serve(listener, router).into_future());
        });
        Ok(origin)
    }

    fn names(entries: &Value) -> Vec<&str> {
        entries.as_array().into_iter().flatten().filter_map(|entry| entry["name"].as_str()).collect()
    }

    #[test]
    fn a_removal_lists_and_then_revokes_tokens_rules_the_webhook_members_and_bindings() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        let friend_did = fixture.user("third.test")?.did;
        cli.output("token create own --cluster shop")?;
        cli.output("cluster create shop")?;
        let owner_kubectl = cli.kubectl("owner", "shop")?;
        let friend = format!("--user={friend_did}");
        owner_kubectl.run_ok(&["create", "rolebinding", "team", "--clusterrole=view", &friend, "--user=colleague"])?;

        let webhook = start_webhook()?;
        gateway.call(&member, "putWebhook", &json!({"url": format!("{webhook}/hook")}))?;
        gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "edit"}))?;
        let (kubectl, _) = gateway.cluster(&member, "shop")?;
        kubectl.run_ok(&["create", "clusterrolebinding", "spare", "--clusterrole=admin", "--user=spare"])?;
        let request = json!({"name": "tests", "actions": ["test"], "clusters": ["ci-*"]});
        let token = Credential::Bearer(string(&gateway.call(&member, "createToken", &request)?["token"])?);
        gateway.call(&token, "createTemporaryCluster", &json!({"name": "ci-1", "expiresAfterSeconds": 3600}))?;
        let issued = gateway.call(&token, "getKubeconfig", &json!({"name": "ci-1"}))?;
        let test_kubectl = gateway.kubectl(&string(&issued["kubeconfig"])?)?;

        let listed = cli.json("member remove second.test")?;
        assert_eq!(names(&listed["remainingAccess"]), ["github", "tests", webhook.as_str(), "third.test", "spare"]);
        let tokens = cli.output("token list")?;
        ensure!(tokens.matches("second.test (removed)").count() == 2 && tokens.contains("first.test"), "{tokens}");
        ensure!(cli.output("webhook get")?.contains("which second.test (removed) has set"));
        test_kubectl.run_ok(&["get", "--raw", "/api"])?;

        let removal = cli.json("member remove second.test --revoke")?;
        assert_eq!(names(&removal["revoked"]), ["github", "tests", webhook.as_str(), "third.test", "spare", "team"]);
        assert_eq!(removal["remainingAccess"], json!([]));
        assert_eq!(names(&cli.json("token list")?), ["own"]);
        assert_eq!([cli.json("webhook get")?, cli.json("member list")?], [json!({}), json!([])]);
        assert_eq!(gateway.outcome(&token, "getSession", &json!({}))?, "401 Unauthorized");
        test_kubectl.run(&["get", "--raw", "/api"])?.expect_error("You must be logged in")?;
        owner_kubectl.run(&["get", "clusterrolebinding", "spare"])?.expect_error("NotFound")?;
        assert_eq!(names(&owner_kubectl.get("rolebinding/team")?["subjects"]), ["colleague"]);

        // The owner's webhook is not the member's.
        cli.output(&format!("webhook set {webhook}/own"))?;
        cli.run("member remove second.test --revoke")?.expect_error("is not a member")?;
        assert_eq!(cli.json("webhook get")?, json!({"origin": webhook}));
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_console_shows_the_authors_of_tokens_and_revokes_those_of_a_member() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        add_administrator(&fixture)?;
        crate::console::run_on("tokens", &fixture.gateway, json!({"handle": "first.test", "member": "second.test"}))?;
        fixture.gateway.env.teardown()
    }
}
