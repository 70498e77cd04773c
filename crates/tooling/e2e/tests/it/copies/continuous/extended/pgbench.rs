//! Measures the effect of a continuous backup on pgbench in a local VM.

use super::query;
use crate::copies::continuous::wait_for_backup;
use crate::renting::volumes::extended::MANIFEST;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv};

/// Returns the transactions per second of four clients.
fn transaction_rate(kubectl: &Kubectl) -> Result<f64> {
    query(kubectl, "checkpoint")?;
    let report = kubectl.output(&["exec", "db-0", "--", "pgbench", "--client=4", "--time=20"])?;
    ensure!(report.contains("number of failed transactions: 0 "), "{report}");
    let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(rate.with_context(|| format!("pgbench has printed no rate: {report}"))?.parse()?)
}

#[test]
fn no_transaction_fails_with_or_without_the_backup() -> Result<()> {
    let registry = Registry::start()?;
    let image = DebianImage::POSTGRES.push(&registry, &DebianImage::cache_dir()?)?;
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let registry_flag = registry.serve_flag();
    let plain_flags = [&registry_flag, &to, "--backup-interval=0"];
    let continuous_flags = [&plain_flags[..], &["--backup-continuous"]].concat();
    let mut env = TestEnv::new(Artifacts::from_environment()?, &plain_flags)?;
    let kubectl = env.cluster("app", &[])?;
    registry.create_secret(&kubectl, "registry")?;
    let (without_client, _) = MANIFEST.split_once("yes 'insert").context("the manifest has no client")?;
    kubectl.apply(&format!("{}wait", without_client.replace("IMAGE", &image).replace("[nobarrier]", "[]")))?;
    query(&kubectl, "select 1")?;
    kubectl.run_ok(&["exec", "db-0", "--", "pgbench", "--initialize", "--quiet"])?;

    // This order cancels a steady drift of the rate.
    for is_continuous in [false, true, true, false] {
        env.stop()?;
        env.set_flags(if is_continuous { &continuous_flags[..] } else { &plain_flags[..] });
        env.start()?;
        if is_continuous {
            wait_for_backup(&env)?;
        }
        eprintln!("--backup-continuous={is_continuous}: {:.1} transactions per second", transaction_rate(&kubectl)?);
    }
    env.run(&["cluster", "delete", "app"])?;
    env.teardown()
}
