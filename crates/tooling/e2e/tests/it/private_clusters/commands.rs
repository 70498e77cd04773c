//! The commands for private clusters.

mod long {
    use crate::copies::restores::{BackupDirectory, back_up};
    use crate::pipelines::site;
    use crate::private_clusters::way::{Way, secret_header};
    use crate::private_clusters::{PAGE, token_of};
    use crate::remote_cli::Fixture;
    use anyhow::{Result, ensure};
    use e2e::gateway::string;
    use e2e::ingress::LISTEN_FLAG;
    use e2e::{Cli, CommandOutput, IMAGE, Mode};
    use serde_json::{Value, json};
    use std::process::Command;

    /// The CLI of a fixture, as the operator of its server.
    struct Client<'a> {
        fixture: &'a Fixture,
    }

    impl Client<'_> {
        fn command(&self, line: &str) -> Command {
            let mut command = self.fixture.cli.command(line);
            command.env("SOCIALWEB_STATE", self.fixture.gateway.env.directory().join("state"));
            command
        }

        fn run(&self, line: &str) -> Result<CommandOutput> {
            Cli::run_command(&mut self.command(line))
        }

        fn output(&self, line: &str) -> Result<String> {
            self.run(line)?.ok()
        }

        fn settings(&self, cluster: &str) -> Result<Value> {
            Ok(serde_json::from_str(&self.output(&format!("--output json cluster access get {cluster}"))?)?)
        }

        fn kubectl(&self, cluster: &str) -> Result<e2e::Kubectl> {
            self.fixture.gateway.kubectl(&self.output(&format!("cluster kubeconfig {cluster}"))?)
        }
    }

    fn as_operator(test: fn(&Client<'_>) -> Result<()>) -> Result<()> {
        let backups = BackupDirectory::new()?;
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag(), "--backup-interval=0"])?;
        test(&Client { fixture: &fixture })?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn each_copy_has_the_protections_that_no_flag_lifts() -> Result<()> {
        as_operator(|client| {
            client.output("cluster create source")?;
            client.kubectl("source")?.run_ok(&[
                "create",
                "cronjob",
                "mail",
                "--image",
                IMAGE,
                "--schedule=0 0 29 2 *",
            ])?;
            let archive = "source.cluster";
            client.output(&format!("cluster export source {archive}"))?;
            back_up(&client.fixture.gateway.env)?;
            for command in [
                "cluster fork source copy".to_owned(),
                "cluster fork source copy --expires-after 1h".to_owned(),
                format!("cluster import {archive} copy"),
                "cluster restore source --as copy".to_owned(),
                format!("deploy {IMAGE} --name idle --no-url --no-wait --cluster copy --fork-of source"),
            ] {
                let check = |is_open: bool| {
                    let description = client.output("cluster get copy")?;
                    let protections = [
                        description.contains("--access private"),
                        description.contains("--outbound block"),
                        client.kubectl("copy")?.get("cronjob/mail")?["spec"]["suspend"] == true,
                    ];
                    ensure!(protections == [!is_open; 3], "{command}: {protections:?}");
                    Ok(())
                };
                let openings = "--access public --outbound allow --cronjobs run";
                for flags in ["", openings, "--access private --suspend-cronjobs"] {
                    let run = client.run(&format!("{command} {flags}"))?;
                    let has_note = run.errors.contains("cluster update copy --outbound allow");
                    ensure!(run.status.success() && has_note == (flags != openings), "{run:?}");
                    check(flags == openings)?;
                    if flags.is_empty() {
                        client.output(&format!("cluster update copy {openings}"))?;
                        check(true)?;
                    }
                    client.output("cluster delete copy")?;
                }
            }
            client.output("cluster delete source").map(drop)
        })
    }

    #[test]
    fn deploy_checks_the_url_of_a_private_app_and_leaves_no_secret() -> Result<()> {
        as_operator(|client| {
            let script = format!("mkdir -p /www; echo {PAGE} > /www/index.html; httpd -f -p 80 -h /www");
            let deploy = |flags: &str| -> Result<String> {
                let mut command = client.command(&format!("deploy {IMAGE} --name shop --port 80 {flags} -- sh -c"));
                Cli::run_command(command.arg(&script))?.ok()
            };
            let shop = Way::to("the app", site(&deploy("--env V=1")?)?);
            shop.expect("", 200)?;
            client.run("cluster access create-link shop review")?.expect_error("make it private first")?;
            let refused = format!("deploy {IMAGE} --name other --cluster shop --access private --no-url");
            client.run(&format!("{refused} --depends-on missing"))?.expect_error("deploy it first")?;
            assert_eq!(client.settings("shop")?["access"], "public");
            deploy("--env V=2 --access private")?;
            client
                .run(&format!("deploy {IMAGE} --name shop --access public"))?
                .expect_error("`cluster update shop --access public`")?;
            shop.expect("", 401)?;
            deploy("--env V=3")?;
            client.output("app rollback shop")?;
            shop.expect("", 401)?;
            assert_eq!(client.settings("shop")?["credentials"], json!([]));
            ensure!(client.output("cluster get shop")?.contains("access:           private"));

            client
                .run("cluster access create-link shop a --url http://other.test")?
                .expect_error("must be a URL of this cluster")?;
            let cookie = shop.open_link(token_of(&client.output("cluster access create-link shop review")?)?)?;
            shop.expect(&cookie, 200)?;
            shop.wait_for(&secret_header(&client.output("cluster access token shop")?), 200)?;
            let id = string(&client.settings("shop")?["credentials"][0]["id"])?;
            ensure!(client.output("cluster access get shop")?.contains(&id));
            client.output(&format!("cluster access revoke shop {id}"))?;
            client.run(&format!("cluster access revoke shop {id}"))?.expect_error("no share link or header secret")?;
            shop.wait_for(&cookie, 401)?;
            client.run("cluster access update shop --exempt-path /")?.expect_error("make the cluster public")?;
            client.output("cluster update shop --access public")?;
            shop.wait_for("", 200)?;

            let web = json!({
                "image": IMAGE, "entrypoint": ["sh", "-c"], "command": [script], "ports": ["80:80"],
                "x-socialweb": {"image_volumes": []},
            });
            let project = json!({"name": "store", "services": {"web": web}});
            std::fs::write(client.fixture.cli.home().join("compose.yaml"), project.to_string())?;
            client.output("cluster create store --access private")?;
            let run = client.run("deploy ./compose.yaml")?;
            ensure!(run.errors.contains("the cluster store is private"), "{run:?}");
            Way::to("the project", site(&run.ok()?)?).expect("", 401)?;
            assert_eq!(client.settings("store")?["credentials"], json!([]));
            client.output("cluster delete store")?;
            client.output("cluster delete shop").map(drop)
        })
    }
}
