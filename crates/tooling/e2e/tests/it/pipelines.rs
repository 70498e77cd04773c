//! A pipeline ships with a token, as `docs/guides/ci.md` describes it. The nodes are simulated.

mod apps;
mod defaults;
mod issuer;
mod lifetimes;
mod links;
mod members;
mod permissions;
pub(crate) mod projects;
mod pull_scope;
mod redeploys;
mod registry;
mod release_model;
mod releases;
pub(crate) mod removal;
mod rules;
mod short_names;
mod test_clusters;

use crate::remote_cli::Fixture;
use crate::tutorials::code_blocks;
use anyhow::{Context, Result, ensure};
use atproto::http::origin;
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, Cli, CommandOutput, IMAGE, Mode, WAIT_TIMEOUT, archive_with_script, until};
use issuer::Issuer;
use serde_json::json;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

pub(crate) const GUIDE: &str = include_str!("../../../../../docs/guides/ci.md");
/// A simulated container runs only the command in its Pod. Each start adds a row.
const SHOP_SCRIPT: &str = "echo $ROW >> /data/index.html; httpd -f -p $PORT -h /data";

pub(crate) fn site(url: &str) -> Result<Site> {
    Site::of_cluster(&json!({"status": {"ingressUrl": url.trim()}}))
}

/// Runs `deploy` with a shell script as the container's command.
pub(crate) fn deploy_script(cli: &Cli, flags: &str, script: &str) -> Result<CommandOutput> {
    Cli::run_command(cli.command(&format!("deploy {flags} -- sh -c")).arg(script))
}

/// Runs `work` while a loop requests `site`. Fails unless each response has the status 200 and contains `text`.
pub(crate) fn under_requests(site: &Site, text: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel::<()>();
        let requests = scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                site.expect("/", 200, text)?;
            }
            anyhow::Ok(())
        });
        let result = work();
        drop(stop);
        requests.join().unwrap().context("a request has failed").and(result)
    })
}

/// A machine without a login.
struct Runner {
    cli: Cli,
    gateway_url: String,
}

impl Runner {
    fn new(fixture: &Fixture) -> Result<Self> {
        let cli = Cli::new(Artifacts::from_environment()?)?;
        std::fs::rename(archive_with_script(cli.home(), "true")?, cli.home().join("shop.tar"))?;
        Ok(Self { cli, gateway_url: origin(&fixture.gateway.url) })
    }

    /// Runs the first shell block of the guide that contains `marker`.
    fn run_guide(&self, marker: &str, variables: &[(&str, &str)]) -> Result<CommandOutput> {
        let script = code_blocks(GUIDE, "sh").find(|block| block.contains(marker)).context("the guide has changed")?;
        let program = Artifacts::from_environment()?.program;
        let directory = program.parent().context("the program has no directory")?;
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", script]).current_dir(self.cli.home()).env_clear();
        shell.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH")?)).env("HOME", self.cli.home());
        shell.env("SOCIALWEB_GATEWAY", &self.gateway_url).envs(variables.iter().copied());
        Cli::run_command(&mut shell)
    }

    fn run(&self, token: &str, line: &str) -> Result<CommandOutput> {
        self.cli.run_with_env(line, &[("SOCIALWEB_GATEWAY", &self.gateway_url), ("SOCIALWEB_TOKEN", token)])
    }

    /// Deploys, updates and ends the preview of a pull request.
    fn ship_preview(&self, fixture: &Fixture, token: &str, number: &str) -> Result<()> {
        let variables = [("SOCIALWEB_TOKEN", token), ("PR", number)];
        let preview = site(&self.run_guide("--expires-after", &variables)?.ok()?)?;
        assert_eq!(preview.host, format!("shop-pr-{number}.localhost"));
        preview.expect("/", 401, "This site is private")?;
        let cluster = format!("pr-{number}");
        let visit_token = self.run(token, &format!("cluster access token {cluster}"))?.ok()?;
        let hash = api::access::tickets::digest(token);
        ensure!(!visit_token.contains(&hash), "the visit token has the secret of the token's proof");
        preview.expect_with_secret(visit_token.trim(), "staging\n")?;
        let update = format!("deploy shop:{cluster} --from registry --cluster {cluster} --fork-of staging");
        self.run(token, &format!("{update} --env ROW=updated"))?.ok()?;
        preview.expect_with_secret(visit_token.trim(), "staging\nupdated\n")?;
        assert_eq!(self.run(token, "cluster list")?.ok()?.lines().count(), 2);

        for line in [
            "deploy shop.tar --cluster prod",
            "deploy shop.tar --cluster pr-0 --fork-of prod",
            "deploy shop.tar --cluster staging",
            "deploy shop.tar --cluster pr-0 --port 80 --short-name prod",
            "app get shop --cluster prod",
            "app delete shop --cluster prod",
            "cluster delete prod",
            "registry push shop.tar shop:latest",
        ] {
            self.run(token, line)?.expect_error("this token").context(line)?;
        }
        self.run(token, &format!("registry remove shop:{cluster}"))?.expect_error("no token may do this")?;

        let deployer = fixture.cli.output(&format!("token create {cluster} --allow deploy --cluster {cluster}"))?;
        self.run(&deployer, &format!("{update} --expires-after 1s"))?.expect_error("may not delete")?;
        fixture.cli.output(&format!("token revoke {cluster}"))?;

        // A copy of the preview is permanent.
        fixture.cli.output(&format!("cluster fork {cluster} kept-{number}"))?;
        ensure!(!fixture.cli.output(&format!("cluster get kept-{number}"))?.contains("expires:"));
        self.run(token, &format!("{update} --expires-after 2s --no-wait"))?.ok()?;
        until("the expiry", WAIT_TIMEOUT, || Ok(!fixture.cli.output("cluster list")?.contains(&cluster)))?;
        fixture.cli.output(&format!("cluster delete kept-{number}")).map(drop)
    }
}

mod long {
    use super::*;

    #[test]
    fn a_token_and_an_oidc_token_ship_previews_with_the_data_of_staging() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let flags = format!("{IMAGE} --name shop --cluster staging --port 80 --volume /data:32Mi --env ROW=staging");
        let staging = site(&deploy_script(cli, &flags, SHOP_SCRIPT)?.ok()?)?;
        cli.output("cluster create prod")?;
        cli.run(&format!("deploy {IMAGE} --port 80 --cluster prod --expires-after 1s"))?
            .expect_error("has no expiry")?;

        let rights = "--allow deploy,delete,push --cluster pr-* --fork-of staging --image shop:pr-*";
        let token = cli.output(&format!("token create previews {rights}"))?;
        let issuer = Issuer::start()?;
        let rule = format!("token create github {rights} --oidc-issuer {}", issuer.url);
        cli.run(&format!("{rule} --oidc-claim ref=main"))?.expect_error("every user of the issuer")?;
        let audience = cli.output(&format!("{rule} --oidc-claim repository=team/shop"))?.trim().to_owned();
        // The tokens outlast the login that has created them.
        cli.output("logout")?;
        fixture.login("first.test", true)?;

        let runner = Runner::new(&fixture)?;
        runner.ship_preview(&fixture, token.trim(), "41")?;
        let exchange = |oidc_token: &str| {
            runner
                .cli
                .run_with_input(&format!("token exchange --gateway {}", runner.gateway_url), oidc_token.as_bytes())
        };
        exchange(&issuer.sign(&audience, "team/other"))?.expect_error("no rule")?;
        exchange(&issuer.sign("https://other.test/did:web:first.test", "team/shop"))?
            .expect_error("audience must be")?;
        exchange(&issuer.with_other_key().sign(&audience, "team/shop"))?.expect_error("has not signed")?;
        let exchanged = exchange(&issuer.sign(&audience, "team/shop"))?.ok()?;
        runner.ship_preview(&fixture, exchanged.trim(), "42")?;
        assert_eq!(cli.json("token list")?.as_array().map(Vec::len), Some(2));

        for (name, token) in [("previews", &token), ("github", &exchanged)] {
            runner.run(token, "app list")?.ok()?;
            cli.output(&format!("token revoke {name}"))?;
            runner.run(token, "app list")?.expect_error("does not accept SOCIALWEB_TOKEN")?;
        }
        runner.cli.run_with_env("app list", &[("SOCIALWEB_TOKEN", &token)])?.expect_error("needs SOCIALWEB_GATEWAY")?;
        ensure!(staging.expect("/", 200, "updated").is_err(), "a preview has changed the data of staging");
        cli.output("cluster get prod")?;
        cli.output("cluster delete staging")?;
        fixture.gateway.env.teardown()
    }
}
