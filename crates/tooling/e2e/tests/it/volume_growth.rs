//! A volume grows before it is full, its size and use are shown, and a full one is reported.

use crate::test_env;
use crate::volumes::{claim, pod, shell, start, wait_for_capacity, wait_for_warning};
use anyhow::{Result, ensure};
use api::volumes::GROW_ANNOTATION;
use e2e::market::Market;
use e2e::{Cli, IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use std::process::Command;

/// Starts the Pod `writer` with the claim `data`, which grows.
pub(crate) fn start_writer(kubectl: &Kubectl, size: &str) -> Result<()> {
    let mut claim = claim("data", size);
    claim["metadata"]["annotations"] = json!({GROW_ANNOTATION: "true"});
    kubectl.apply(&claim.to_string())?;
    start(kubectl, &pod("writer", "data"))
}

fn wait_for_text(env: &TestEnv, arguments: &[&str], text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || {
        // `doctor` fails if it has found an error.
        let output = env.run(arguments).unwrap_or_else(|error| format!("{error:#}"));
        Ok(output.contains(text))
    })
}

#[test]
fn a_volume_grows_up_to_the_limit_and_is_then_reported_as_full() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let get = ["cluster", "get", "shop"];
    let kubectl = env.cluster("shop", &["--storage-limit=256Mi"])?;
    start_writer(&kubectl, "64Mi")?;
    shell(&kubectl, "writer", "truncate -s 48M /data/file")?;
    wait_for_capacity(&kubectl, "pvc/data", "128Mi")?;
    wait_for_text(&env, &get, "default/data: 48 MiB of 128 MiB used (37%), grows")?;

    shell(&kubectl, "writer", "truncate -s 250M /data/file")?;
    wait_for_warning(&kubectl, "pvc/data", "full: the cluster is at its storage limit")?;
    wait_for_text(&env, &["doctor"], "1 volume(s) are full, such as default/data of cluster shop")?;

    env.run(&["cluster", "update", "shop", "--storage-limit=1Gi"])?;
    wait_for_capacity(&kubectl, "pvc/data", "512Mi")?;
    wait_for_text(&env, &["doctor"], "none of the operator's 1 volume(s) is full")?;
    assert_eq!(kubectl.get("pod/writer")?["status"]["containerStatuses"][0]["restartCount"], 0);

    env.run(&["cluster", "stop", "shop"])?;
    env.stop()?;
    env.start()?;
    let output = env.run(&get)?;
    ensure!(output.contains("default/data: 250 MiB of 512 MiB used (48%), grows"), "{output}");
    env.teardown()
}

#[test]
fn a_volume_that_fills_fast_grows_early() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("shop", &[])?;
    start_writer(&kubectl, "1Gi")?;
    wait_for_text(&env, &["cluster", "get", "shop"], "of 1.0 GiB used (0%), grows")?;
    shell(&kubectl, "writer", "truncate -s 200M /data/file")?;
    wait_for_capacity(&kubectl, "pvc/data", "2Gi")?;
    env.run(&["cluster", "delete", "shop"])?;
    env.teardown()
}

#[test]
fn a_full_volume_of_a_fixed_size_is_shown_while_its_app_sleeps() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    // `TestEnv::run` would append `--state` to the container's command.
    let run = |line: &str| {
        let mut command = Command::new(env.program());
        command.arg("--state").arg(env.directory().join("state")).args(line.split(' '));
        Cli::run_command(&mut command)?.ok()
    };
    run(&format!("deploy {IMAGE} --name=shop --from=registry --volume=/data:32Mi --no-url -- sleep 9999"))?;
    run("app exec shop -- truncate -s 31M /data/file")?;
    let expected = "31 MiB of 32 MiB used (96%), full: its size is fixed";
    wait_for_text(&env, &["app", "get", "shop"], expected)?;
    env.run(&["cluster", "sleep", "shop"])?;
    for command in ["app", "cluster"] {
        let output = env.run(&[command, "get", "shop"])?;
        ensure!(output.contains(expected), "{output}");
    }
    env.run(&["cluster", "delete", "shop"])?;
    env.teardown()
}

#[test]
fn a_volume_on_a_rented_node_grows() -> Result<()> {
    let market = Market::simulated(1, &[])?;
    let kubectl = market.cluster("shop", &[])?;
    start_writer(&kubectl, "64Mi")?;
    shell(&kubectl, "writer", "truncate -s 48M /data/file")?;
    wait_for_capacity(&kubectl, "pvc/data", "128Mi")?;
    market.cli.output("cluster delete shop")?;
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_writer_in_a_vm_outgrows_its_volume_and_the_data_outlasts_a_deletion() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("shop", &[])?;
        start_writer(&kubectl, "64Mi")?;
        let script =
            "for i in $(seq 40); do dd if=/dev/zero of=/data/$i bs=1M count=2; sleep 1; done; echo end > /data/end";
        shell(&kubectl, "writer", script)?;
        wait_for_text(&env, &["cluster", "get", "shop"], "default/data: 80 MiB of")?;

        env.run(&["cluster", "delete", "shop"])?;
        env.run(&["cluster", "restore", "shop", "--in-place"])?;
        let kubectl = env.kubectl("shop")?;
        start(&kubectl, &pod("reader", "data"))?;
        assert_eq!(shell(&kubectl, "reader", "cat /data/end")?, "end");
        env.run(&["cluster", "delete", "shop"])?;
        env.teardown()
    }
}
