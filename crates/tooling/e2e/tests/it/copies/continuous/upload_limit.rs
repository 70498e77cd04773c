//! An account cannot fill the repository by rewriting its volumes.

use super::{volume_path, wait_for_backup};
use crate::remote_cli::Fixture;
use crate::volumes::claim;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::{Kubectl, Mode, WAIT_TIMEOUT, until};
use jiff::Timestamp;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

mod long {
    use super::*;

    #[test]
    fn only_the_account_above_its_limit_is_delayed_and_it_can_still_undo_a_restore() -> Result<()> {
        let repository = tempfile::tempdir()?;
        let to = format!("--backup-to={}", repository.path().display());
        let flags = [&to, "--backup-interval=0", "--backup-continuous", "--backup-account-daily-upload=1Mi"];
        let fixture = Fixture::with_mode(Mode::InProcess, &flags)?;
        let cli = &fixture.cli;
        let env = &fixture.gateway.env;
        cli.output("cluster create shop")?;
        let clusters = [cli.kubectl("kubeconfig", "shop")?, env.cluster("other", &[])?];
        for kubectl in &clusters {
            kubectl.apply(&claim("data", "16Mi").to_string())?;
            kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        }
        let image = |kubectl: &Kubectl| anyhow::Ok(env.directory().join("state").join(volume_path(kubectl)?));
        let rewrite_volumes = |round: u32| {
            for kubectl in &clusters {
                let mut data = vec![0_u8; 2 << 20];
                rand::fill(&mut data[..]);
                File::options().write(true).open(image(kubectl)?)?.write_all_at(&data, 8 << 20)?;
                // This makes the next round check a volume that no node has.
                kubectl.run_ok(&["label", "--overwrite", "--all", "pv", &format!("round={round}")])?;
            }
            anyhow::Ok(Timestamp::now())
        };
        let newest_time = |listed: &str| {
            let backups: Value = serde_json::from_str(listed)?;
            anyhow::Ok(string(&backups[0]["createdAt"])?.parse::<Timestamp>()?)
        };
        let wait_for_other = |time: Timestamp| {
            until("a moment of the other cluster", WAIT_TIMEOUT, || {
                Ok(newest_time(&env.run(&["cluster", "backups", "other", "-o=json"])?)? > time)
            })
        };
        let empty_at = wait_for_backup(env)?;
        wait_for_other(rewrite_volumes(1)?)?;
        let written_at = rewrite_volumes(2)?;
        wait_for_other(written_at)?;
        let saved_at = newest_time(&cli.output("cluster backups shop -o json")?)?;
        ensure!(saved_at < written_at, "the account's volume is saved as of {saved_at}");

        let path = image(&clusters[0])?;
        let content = fs::read(&path)?;
        let restored = cli.json(&format!("cluster restore shop --in-place --at {empty_at}"))?;
        ensure!(fs::read(&path)? != content, "the restore has kept the volume");
        cli.output(&format!("cluster restore shop --in-place --backup {}", string(&restored["undoBackup"])?))?;
        ensure!(fs::read(&path)? == content, "the moment that undoes the restore lacks the delayed writes");
        fixture.gateway.env.teardown()
    }
}
