//! A cluster with `--sleep-after` stops its Pods and releases its VMs when it is idle, and wakes on demand.

mod equivalence;
mod exemptions;
mod extended;
mod frozen;
mod kernels;
pub(crate) mod operators;
mod order;
mod preflight;
mod stuck;
mod suspend;
mod tools;
mod values;
mod webhooks;

use crate::ingress::{SITE_MANIFEST, expose_load_balancer};
use anyhow::{Context, Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag, wait_until_asleep};
use e2e::market::{Launch, Market, MarketOptions};
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use std::thread;
use std::time::Duration;

const CLUSTER: &str = "app";
/// Three times the idle time that [`enable_sleep`] sets.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(6);

#[test]
fn a_wake_that_cannot_succeed_answers_503_and_tells_only_the_owner_why() -> Result<()> {
    let (env, kubectl, site) = start_cluster(Mode::InProcess, "--max-node-cpus=1")?;
    kubectl.apply(&SITE_MANIFEST.replace("env:", "resources: {requests: {cpu: 2}}\n          env:"))?;
    enable_sleep(&env)?;
    wait_until_asleep(&env, CLUSTER)?;
    let reason = "it requests cpu 2, but the largest node has";
    site.expect("/", 503, "This site failed to start")?;
    let error = env.run(&["cluster", "wake", CLUSTER]).err().context("the wake succeeded")?;
    ensure!(format!("{error:#}").contains(reason), "unexpected error: {error:#}");

    // Fixing the Deployment wakes the cluster without a request.
    wait_until_asleep(&env, CLUSTER)?;
    kubectl.run_ok(&["set", "resources", "deployment/site", "--requests=cpu=100m"])?;
    env.wait_for_machine()?;
    site.wait_for("/", 200, "version 1")?;
    delete_cluster(env)
}

/// The site with an emptyDir, and with a request that no node fits, so that no VM starts.
pub(crate) fn unschedulable_site() -> String {
    SITE_MANIFEST
        .replace("env:", "resources: {requests: {cpu: 99}}\n          env:")
        .replace("containers:", "volumes: [{name: tmp, emptyDir: {}}]\n      containers:")
}

fn start_cluster(mode: Mode, serve_flag: &str) -> Result<(TestEnv, Kubectl, Site)> {
    start_cluster_with_flags(mode, &[serve_flag])
}

fn start_cluster_with_flags(mode: Mode, serve_flags: &[&str]) -> Result<(TestEnv, Kubectl, Site)> {
    let env = TestEnv::with_mode(mode, &[&[LISTEN_FLAG, "--wake-timeout=5m"], serve_flags].concat())?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    let site = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;
    Ok((env, kubectl, site))
}

fn enable_sleep(env: &TestEnv) -> Result<String> {
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=2s"])
}

fn delete_cluster(env: TestEnv) -> Result<()> {
    env.run(&["cluster", "delete", CLUSTER])?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn bare_pods_and_streams_prevent_sleep_and_a_due_cron_job_ends_it() -> Result<()> {
        let (env, kubectl, site) = start_cluster(Mode::InProcess, "--hold=1h")?;
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.run_ok(&["run", "bare", "--image", IMAGE, "--command", "--", "sleep", "9999"])?;
        site.wait_for("/", 200, "version 1")?;
        enable_sleep(&env)?;
        let ensure_stays_awake = |condition: &str| {
            let describe = || env.run(&["cluster", "get", CLUSTER]);
            until(condition, WAIT_TIMEOUT, || Ok(describe()?.contains(condition)))?;
            thread::sleep(OBSERVATION_PERIOD);
            ensure!(describe()?.contains(condition), "the cluster did not stay awake");
            Ok(())
        };
        ensure_stays_awake("Asleep=False (KeptAwake) Pod default/bare has no built-in controller")?;
        let shell = kubectl.stream(&["exec", "-i", "deployment/site", "--", "sh", "-c", "echo started; cat"])?;
        shell.wait_for_output("started", WAIT_TIMEOUT)?;
        kubectl.run_ok(&["delete", "pod/bare", "--now"])?;
        ensure_stays_awake("Asleep=False (Active)")?;
        drop(shell);
        wait_until_asleep(&env, CLUSTER)?;

        kubectl.run_ok(&["create", "cronjob", "report", "--image", IMAGE, "--schedule=* * * * *", "--", "true"])?;
        env.wait_for_machine()?;
        kubectl.until("cronjob/report", |cron_job| cron_job["status"]["lastSuccessfulTime"].is_string())?;
        delete_cluster(env)
    }

    #[test]
    fn a_request_wakes_a_cluster_whose_node_is_rented_from_another_host() -> Result<()> {
        let gateway = Launch::with_flags(&[LISTEN_FLAG, "--wake-timeout=5m"]);
        let market = Market::with_options(MarketOptions { gateway, ..MarketOptions::simulated(1) })?;
        market.cluster(CLUSTER, &["--sleep-after=2s", "--sleep-mode=suspend"])?.apply(SITE_MANIFEST)?;
        let get_cluster = || market.cli.json(&format!("cluster get {CLUSTER}"));
        market.wait_for_winner()?;
        until("sleep", WAIT_TIMEOUT, || Ok(get_cluster()?["status"]["sleep"]["phase"] == "Asleep"))?;
        market.wait_for_no_machines()?;
        let description = market.cli.output(&format!("cluster get {CLUSTER}"))?;
        ensure!(
            description.contains("sleeps in the mode stop") && description.contains("it is rented"),
            "{description}"
        );

        Site::of_cluster(&get_cluster()?)?.expect("/", 200, "version 1")?;
        ensure!(market.gateway.env.machines()?.is_empty(), "the Pod ran on a local node");
        // The teardown waits until the next sleep has returned the VM.
        market.teardown()
    }

    #[test]
    fn pods_get_sigterm_on_stop_and_on_sleep_and_a_tcp_connection_wakes_them() -> Result<()> {
        let (env, kubectl, site) = start_cluster(Mode::Vms, &single_port_flag()?)?;
        // The server appends each signal to /www/signals, which this volume preserves.
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "www"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}}});
        kubectl.apply(&claim.to_string())?;
        let manifest =
            SITE_MANIFEST.replace("env:", "volumeMounts: [{name: www, mountPath: /www}]\n          env:").replace(
                "containers:",
                "volumes: [{name: www, persistentVolumeClaim: {claimName: www}}]\n      containers:",
            );
        kubectl.apply(&manifest)?;
        expose_load_balancer(&kubectl, "public")?;
        site.wait_for("/", 200, "version 1")?;

        env.run(&["cluster", "stop", CLUSTER])?;
        site.expect("/", 503, "the cluster is stopped")?;
        env.run(&["cluster", "start", CLUSTER])?;
        site.wait_for("/signals", 200, "SIGTERM;")?;

        enable_sleep(&env)?;
        wait_until_asleep(&env, CLUSTER)?;
        // Concurrent connections all wait for the wake.
        let public = Site::of_service(&kubectl, "public")?;
        thread::scope(|scope| {
            let clients = [(); 4].map(|()| scope.spawn(|| public.expect("/signals", 200, "SIGTERM;SIGTERM;")));
            clients.into_iter().try_for_each(|client| client.join().expect("the client does not panic"))
        })?;

        // This wake usually interrupts the shutdown.
        env.root_kubectl().wait(&["cluster", CLUSTER], "--for=condition=Asleep")?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-after=1h"])?;
        env.run(&["cluster", "wake", CLUSTER])?;
        ensure!(kubectl.output(&["get", "pods"])?.contains("1/1"), "`cluster wake` returned before the Pod was ready");
        site.expect("/", 200, "version 1")?;
        delete_cluster(env)
    }
}
