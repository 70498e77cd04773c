//! A short name stays with its app through forks and restores, and with its account after its release.

use super::{SHOP_SCRIPT, deploy_script, site};
use crate::copies::restores::{BackupDirectory, back_up};
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Cli, IMAGE, Mode};
use serde_json::json;

const SCRIPT: &str = "mkdir -p /www; echo $ROW > /www/index.html; httpd -f -p $PORT -h /www";

mod long {
    use super::*;

    #[test]
    fn an_app_is_restored_with_its_data_and_its_name() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag()])?;
        let cli = &fixture.cli;
        let flags = format!("{IMAGE} --name shop --port 80 --short-name shop --volume /data:32Mi --env ROW=start");
        let url = deploy_script(cli, &flags, SHOP_SCRIPT)?.ok()?;
        let exec = |script: &str| Cli::run_command(cli.command("app exec shop -- sh -c").arg(script));
        exec("echo kept > /data/order")?.ok()?;
        let backup = back_up(&fixture.gateway.env)?;
        cli.output("cluster sleep shop")?;
        assert_eq!(exec("echo damaged > /data/order; exit 3")?.status.code(), Some(3));
        site(&url)?.expect("/order", 200, "damaged")?;

        cli.output("cluster fork shop trial --access public")?;
        let copied = cli.json("app get shop --cluster trial")?;
        site(&string(&copied["url"])?)?.wait_for("/order", 200, "damaged")?;
        cli.output("cluster delete trial")?;
        cli.run(&format!("app restore shpo --cluster shop --backup {backup}"))?.expect_error("has no app")?;

        cli.output(&format!("deploy {IMAGE} --name api --cluster shop --port 80 -- httpd -f"))?;
        let restore = format!("app restore shop --backup {backup}");
        cli.run(&restore)?.expect_error("also has api")?;
        let restored = cli.json(&format!("{restore} --all-apps"))?;
        assert_eq!(string(&restored["url"])?, url.trim());
        string(&restored["undoBackup"])?;
        site(&url)?.expect("/order", 200, "kept")?;
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_short_name_survives_a_restore_and_goes_to_no_fork_and_no_other_account() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag()])?;
        let (cli, gateway) = (&fixture.cli, &fixture.gateway);
        let deploy = |flags: &str| deploy_script(cli, &format!("{IMAGE} --port 80 --name shop {flags}"), SCRIPT);
        let long = site(&deploy("--env ROW=prod")?.ok()?)?;
        let short = site(&deploy("--short-name store")?.ok()?)?;
        assert_eq!(short.host, "store.localhost");
        short.expect("/", 200, "prod")?;
        long.expect("/", 200, "prod")?;
        ensure!(cli.output("app list")?.contains("http://store.localhost:"));
        ensure!(cli.output("cluster get shop")?.contains("short name:       store.localhost"));
        deploy("--short-name www")?.expect_error("reserved for the operator")?;
        deploy("--cluster other --short-name store")?.expect_error("another cluster of this account has")?;
        ensure!(cli.output("app list --cluster other")?.starts_with("no apps"));

        let other = fixture.user("second.test")?.tokens();
        let take = |label: &str| -> Result<String> {
            let input =
                json!({"image": IMAGE, "name": "thief", "port": 80, "shortName": label, "command": ["sleep", "999"]});
            Ok(String::from_utf8_lossy(&gateway.try_call(&other, "deployImage", &input)?.body).into_owned())
        };
        ensure!(take("store")?.contains("belongs to another account"));
        ensure!(take("theirs")?.contains("http://theirs.localhost:"));
        deploy("--short-name theirs --env ROW=changed")?.expect_error("The app is unchanged")?;
        short.expect("/", 200, "prod")?;

        let preview = site(&deploy("--cluster pr-1 --fork-of shop --env ROW=preview --access public")?.ok()?)?;
        ensure!(preview.host != short.host);
        back_up(&gateway.env)?;
        cli.output("cluster delete shop")?;
        short.expect("/", 404, "")?;
        ensure!(take("store")?.contains("belongs to another account"));
        cli.output("cluster restore shop")?;
        short.wait_for("/", 200, "prod")?;

        // Only the owner moves a released name, and not a request that waits in another cluster.
        let annotations = ["socialweb.computer/short-names=store", "socialweb.computer/short-names-cluster=pr-1"];
        let kubectl = cli.kubectl("pr-1", "pr-1")?;
        kubectl.run_ok(&["create", "ingress", "waiting", "--rule=store.localhost/*=shop:80"])?;
        kubectl.run_ok(&[&["annotate", "ingress/waiting"][..], &annotations].concat())?;
        site(&cli.output(&format!("deploy {IMAGE} --name shop --short-name="))?)?.expect("/", 200, "prod")?;
        short.wait_for("/", 404, "")?;
        ensure!(take("store")?.contains("belongs to another account"));
        crate::renting::wait_for_event(&kubectl, "ShortNameRefused", "kept for the cluster that had it last")?;
        kubectl.run_ok(&["delete", "ingress/waiting"])?;
        deploy("--cluster pr-1 --short-name store")?.ok()?;
        short.expect("/", 200, "preview")?;
        let owner = gateway.env.run(&["--output=json", "admin", "ingress", "list"])?;
        ensure!(owner.contains("store.localhost") && owner.contains("pr-1-"), "{owner}");

        gateway.call(&other, "deleteCluster", &json!({"name": "thief"}))?;
        for cluster in ["shop", "pr-1", "other"] {
            cli.output(&format!("cluster delete {cluster}"))?;
        }
        gateway.env.wait_for_no_machines()?;
        fixture.gateway.env.teardown()
    }
}
