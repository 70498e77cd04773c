//! `/metrics` of the server and of a bidder, and the example alerts.

use crate::{FAST_SCALE_DOWN, WEB};
use anyhow::{Context, Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::market::Market;
use e2e::metrics::{scrape, value_of};
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use regex::Regex;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/prometheus-alerts.yaml");
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/operations/monitoring.md");

/// Waits until a series, given with its labels, has a value that `is_expected` accepts.
pub(crate) fn wait_for(kubectl: &Kubectl, series: &str, is_expected: fn(f64) -> bool) -> Result<()> {
    let mut value = None;
    until(series, WAIT_TIMEOUT, || {
        value = value_of(&scrape(kubectl)?, series);
        Ok(value.is_some_and(is_expected))
    })
    .with_context(|| format!("its value is {value:?}"))
}

/// Lints the alerts and the scraped texts, if promtool is installed. Its Debian package starts a Prometheus server, so
/// the tests do not install it.
fn check_with_promtool(texts: &[String], directory: &Path) -> Result<()> {
    let Ok(rules) = Command::new("promtool").args(["check", "rules", ALERTS]).output() else {
        test_support::skip_check("linting the alerts and metrics needs promtool");
        return Ok(());
    };
    ensure!(rules.status.success(), "invalid alerts: {rules:?}");
    let file = directory.join("metrics.txt");
    for text in texts {
        fs::write(&file, text)?;
        let lint = Command::new("promtool").args(["check", "metrics"]).stdin(File::open(&file)?).output()?;
        ensure!(lint.status.success(), "invalid metrics: {lint:?}");
    }
    Ok(())
}

#[test]
fn component_statuses_are_healthy() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("monitored", &[])?;
    for name in ["controller-manager", "etcd-0", "scheduler"] {
        kubectl
            .until(&format!("componentstatus/{name}"), |component| component["conditions"][0]["status"] == "True")?;
    }
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn both_parties_report_a_rental_and_the_alerts_use_existing_metrics() -> Result<()> {
        let market = Market::with_mode(Mode::ChildProcess, 1, &[])?;
        let kubectl = market.cluster("rented", FAST_SCALE_DOWN)?;
        let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":1}}"#;
        kubectl.run_ok(&["run", "sleeper", "--image", IMAGE, overrides, "--command", "--", "sleep", "3600"])?;
        kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        let (gateway, bidder) = (market.gateway.env.root_kubectl(), market.wait_for_winner()?.kubectl());
        wait_for(&gateway, r#"socialweb_market_contracts{phase="held"}"#, |value| value == 1.0)?;
        wait_for(&bidder, r#"socialweb_market_bids{phase="Running"}"#, |value| value == 1.0)?;

        kubectl.run_ok(&["delete", "pod", "sleeper"])?;
        wait_for(&gateway, r#"socialweb_market_contract_outcomes_total{outcome="complete"}"#, |value| value >= 1.0)?;
        wait_for(&bidder, r#"socialweb_market_bids{phase="Running"}"#, |value| value == 0.0)?;
        market.wait_for_no_machines()?;

        let texts = [scrape(&gateway)?, scrape(&bidder)?];
        let (name_pattern, manual) = (Regex::new(r"\b(socialweb|process)_[a-z_]+")?, fs::read_to_string(MANUAL)?);
        for name in name_pattern.find_iter(&fs::read_to_string(ALERTS)?) {
            let is_exported = |text: &String| name_pattern.find_iter(text).any(|other| other.as_str() == name.as_str());
            ensure!(texts.iter().any(is_exported), "an alert uses the unknown metric {}", name.as_str());
        }
        for line in texts.iter().flat_map(|text| text.lines()) {
            if let Some((name, _)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
                ensure!(
                    manual.contains(&format!("`{name}`")),
                    "docs/operations/monitoring.md does not describe {name}"
                );
            }
        }
        check_with_promtool(&texts, market.gateway.env.directory())?;
        market.teardown()
    }

    #[test]
    fn scaling_and_wakes_are_reported_without_cluster_names() -> Result<()> {
        let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
        let (root, kubectl) = (env.root_kubectl(), env.cluster("observed", FAST_SCALE_DOWN)?);
        kubectl.apply(WEB)?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        wait_for(&root, r#"socialweb_node_claims{phase="Joined"}"#, |value| value == 1.0)?;
        wait_for(&root, "socialweb_node_join_duration_seconds_sum", |value| value > 0.0)?;
        wait_for(&root, r#"socialweb_reconciles_total{controller="deployments"}"#, |value| value > 0.0)?;
        wait_for(&root, r#"socialweb_workqueue_depth{controller="deployments"}"#, |value| value == 0.0)?;

        env.run(&["cluster", "update", "observed", "--sleep-after=2s"])?;
        wait_until_asleep(&env, "observed")?;
        env.run(&["cluster", "update", "observed", "--sleep-after=1h"])?;
        wait_for(&root, r#"socialweb_clusters{phase="Asleep"}"#, |value| value == 1.0)?;
        wait_for(&root, r#"socialweb_node_claims{phase="Joined"}"#, |value| value == 0.0)?;
        env.run(&["cluster", "wake", "observed"])?;
        wait_for(&root, "socialweb_wake_duration_seconds_count", |value| value == 1.0)?;

        let text = scrape(&root)?;
        ensure!(!text.contains("observed"), "a series names the cluster:\n{text}");
        let own = scrape(&kubectl)?;
        ensure!(
            own.contains("apiserver_request_total{") && !own.contains("socialweb_"),
            "the cluster's metrics:\n{own}"
        );
        env.run(&["cluster", "delete", "observed"])?;
        wait_for(&root, r#"socialweb_clusters{phase="Ready"}"#, |value| value == 0.0)?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}
