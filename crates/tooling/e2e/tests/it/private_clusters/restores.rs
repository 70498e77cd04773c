//! A restore from a backup keeps the protections that are newer than the backup.

use crate::copies::restores::{BackupDirectory, back_up};
use crate::pipelines::projects::write_project;
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{IMAGE, Mode};
use serde_json::json;

#[test]
fn a_restore_publishes_nothing_that_has_become_private() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag(), "--backup-interval=0"])?;
    let cli = &fixture.cli;
    let access = |cluster: &str| anyhow::Ok(cli.json(&format!("cluster access get {cluster}"))?["access"].clone());
    let deploy = format!("deploy {IMAGE} --name shop --port 80 --no-wait");
    cli.output(&deploy)?;
    cli.output("cluster create blog")?;
    let backup = back_up(&fixture.gateway.env)?;
    cli.output(&format!("{deploy} --url-access private"))?;
    cli.output("cluster update blog --access private")?;
    cli.run("cluster restore shop --in-place")?.expect_error("shop is private, and was public")?;

    for cluster in ["shop", "blog"] {
        cli.output(&format!("cluster delete {cluster}"))?;
        cli.output(&format!("cluster restore {cluster} --in-place --backup {backup}"))?;
        assert_eq!(access(cluster)?, "private", "{cluster}");
        cli.output(&format!("cluster delete {cluster} --purge"))?;
    }

    // The name now belongs to two clusters.
    cli.output("cluster create blog")?;
    let later = back_up(&fixture.gateway.env)?;
    let error = cli.run("cluster restore blog --as old")?.expect_error("two clusters have had the name")?;
    ensure!(error.contains(&later), "{error}");
    cli.output("cluster delete blog")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_restored_cluster_still_refuses_another_project() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag(), "--backup-interval=0"])?;
    let cli = &fixture.cli;
    let worker = json!({"image": IMAGE, "command": ["sleep", "infinity"], "x-socialweb": {"image_volumes": []}});
    for path in ["work/site", "other/site"] {
        write_project(&cli.home().join(path), &json!({"services": {"worker": worker}}), "")?;
    }
    cli.output("deploy ./work/site --no-wait")?;
    back_up(&fixture.gateway.env)?;
    // Only the private cluster is kept, so the first restore reads the backup.
    for access in ["public", "private"] {
        cli.output(&format!("cluster update site --access {access}"))?;
        cli.output("cluster delete site")?;
        cli.output("cluster restore site --in-place")?;
        cli.run("deploy ./other/site --no-wait")?.expect_error("was deployed from another directory")?;
        cli.output("deploy ./work/site --no-wait")?;
    }
    cli.output("cluster delete site")?;
    fixture.gateway.env.teardown()
}
