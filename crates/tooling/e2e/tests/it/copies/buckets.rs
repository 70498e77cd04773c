//! Backups to a bucket with versions and Object Lock.

use super::schedule::{admin_backup, backup_ids};
use super::write_s3_credentials;
use anyhow::{Context, Result, ensure};
use e2e::{S3Server, TestEnv};
use serde_json::Value;

const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const OBJECT_LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
const LIFECYCLE: &str = "<LifecycleConfiguration><Rule><ID>pruned</ID><Status>Enabled</Status>\
    <Filter><Prefix>server/</Prefix></Filter>\
    <NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>\
    </Rule></LifecycleConfiguration>";

fn expect_finding(env: &TestEnv, severity: &str, text: &str) -> Result<()> {
    let report: Value = serde_json::from_str(&env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
    let mut findings = report["findings"].as_array().into_iter().flatten();
    let finding = findings.find(|finding| finding["check"] == "backup-bucket").context("no finding for the bucket")?;
    ensure!(finding["severity"] == severity && finding.to_string().contains(text), "expected {text:?}: {finding}");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_locked_bucket_takes_backups_and_doctor_states_its_cost() -> Result<()> {
        let s3 = S3Server::start()?;
        let directory = tempfile::tempdir()?;
        let env = TestEnv::simulated(&[
            &format!("--backup-to=s3://{}/server", S3Server::BUCKET),
            &format!("--backup-s3-endpoint={}", s3.endpoint()),
            &format!("--backup-s3-credentials-file={}", write_s3_credentials(directory.path())?.display()),
            "--backup-interval=0",
            "--backup-keep-last=1",
            "--backup-keep-daily=0",
            "--backup-keep-weekly=0",
            "--max-local-nodes=0",
        ])?;
        expect_finding(&env, "ok", "keeps no versions")?;
        s3.configure("versioning", VERSIONING)?;
        s3.configure("object-lock", OBJECT_LOCK)?;
        expect_finding(&env, "warning", "Object Lock keeps each for 30 days after its upload; pruning frees no space")?;

        admin_backup(&env, &["create"])?;
        let newest = admin_backup(&env, &["create"])?;
        assert_eq!(backup_ids(&env)?, [newest["id"].as_str().context("the backup has no ID")?]);
        admin_backup(&env, &["verify"])?;
        s3.configure("lifecycle", LIFECYCLE)?;
        expect_finding(&env, "ok", "for at least 7 more days")?;
        env.teardown()
    }
}
