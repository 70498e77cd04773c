//! The OIDC rules of `docs/guides/ci.md` give each job its own rights.

mod long {
    use super::super::GUIDE;
    use super::super::issuer::Issuer;
    use crate::remote_cli::Fixture;
    use crate::tutorials::code_blocks;
    use anyhow::{Result, ensure};
    use e2e::Mode;
    use e2e::gateway::{Credential, output, string};
    use serde_json::{Value, json};

    /// Returns the guide's commands for the rules of one issuer, with `mock` in its place.
    fn guide_commands(issuer: &str, mock: &Issuer) -> Vec<String> {
        let text = code_blocks(GUIDE, "console").collect::<String>().replace("\\\n", " ").replace('\'', "");
        let commands = text.lines().filter_map(|line| line.strip_prefix("$ socialweb "));
        commands.filter(|line| line.contains(issuer)).map(|line| line.replace(issuer, &mock.url)).collect()
    }

    #[test]
    fn no_pull_request_gets_the_production_rule_of_the_guide() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let github = Issuer::start()?;
        let gitlab = Issuer::start()?;
        let mut commands = guide_commands("https://token.actions.githubusercontent.com", &github);
        commands.extend(guide_commands("https://gitlab.com", &gitlab));
        assert_eq!(commands.len(), 4);
        let mut audience = String::new();
        for command in &commands {
            let created = cli.run(command)?;
            ensure!(!created.errors.contains("warning"), "{created:?}");
            audience = created.ok()?;
        }
        let renewal = cli.run(&commands[0].replace("github-previews", "renewed"))?;
        ensure!(renewal.status.success() && renewal.errors.contains("hides the rule github-previews"), "{renewal:?}");
        cli.output("cluster create prod")?;
        cli.output("cluster create pr-7")?;

        let clusters_of = |issuer: &Issuer, claims: &Value| -> Result<String> {
            let input = json!({"token": issuer.sign_claims(audience.trim(), claims.clone())});
            let response = gateway.try_call(&Credential::Anonymous, "exchangeOidcToken", &input)?;
            if response.status == 401 {
                return Ok("refused".to_owned());
            }
            let token = Credential::Bearer(string(&output(&response)?["token"])?);
            let listed = gateway.call(&token, "listClusters", &json!({}))?;
            listed["clusters"].as_array().into_iter().flatten().map(|cluster| string(&cluster["name"])).collect()
        };
        for (id, event, reference, expected) in [
            ("123456", "push", "refs/heads/main", "prod"),
            ("123456", "push", "refs/heads/topic", "refused"),
            ("123456", "pull_request", "refs/pull/7/merge", "pr-7"),
            // The job for a merged pull request has the ref of its base.
            ("123456", "pull_request", "refs/heads/main", "pr-7"),
            ("123456", "pull_request_target", "refs/heads/main", "refused"),
            ("123456", "issue_comment", "refs/heads/main", "refused"),
            // The next owner of the repository's name.
            ("999999", "push", "refs/heads/main", "refused"),
        ] {
            let claims = json!({"repository": "team/shop", "repository_id": id, "event_name": event, "ref": reference});
            assert_eq!(clusters_of(&github, &claims)?, expected, "{claims}");
        }
        for (source, path, is_protected, expected) in [
            ("push", "refs/heads/main", "true", "prod"),
            ("push", "refs/heads/main", "false", "refused"),
            ("push", "refs/tags/main", "true", "refused"),
            ("merge_request_event", "refs/heads/main", "true", "pr-7"),
        ] {
            let claims = json!({
                "project_id": "123456", "pipeline_source": source, "ref": "main", "ref_path": path, "ref_protected": is_protected,
            });
            assert_eq!(clusters_of(&gitlab, &claims)?, expected, "{claims}");
        }
        fixture.gateway.env.teardown()
    }
}
