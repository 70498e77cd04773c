//! A token's test cluster pulls only the images that the token can read.

use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::simulated_images::{self, PULL_LABEL};
use e2e::{Kubectl, Mode, WAIT_TIMEOUT, until};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The failed pulls of all simulated nodes.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Writes `shop.tar`, an image with one file. A simulated node reads none of it.
fn write_image(directory: &Path) -> Result<()> {
    let tar = |arguments: &[&str]| -> Result<()> {
        ensure!(Command::new("tar").current_dir(directory).arg("-cf").args(arguments).status()?.success());
        Ok(())
    };
    let manifest = json!([{"Config": "image.json", "Layers": ["layer.tar"]}]);
    fs::write(directory.join("manifest.json"), manifest.to_string())?;
    tar(&["layer.tar", "manifest.json"])?;
    let rootfs = json!({"type": "layers", "diff_ids": [oci::Digest::of(&fs::read(directory.join("layer.tar"))?)]});
    let config = json!({"architecture": oci::ARCHITECTURE, "os": "linux", "rootfs": rootfs});
    fs::write(directory.join("image.json"), config.to_string())?;
    tar(&["shop.tar", "manifest.json", "image.json", "layer.tar"])
}

#[test]
fn a_fork_pulls_the_images_of_its_source_and_no_others() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let Fixture { cli, gateway, .. } = &fixture;
    gateway.env.simulator()?.set_image_resolver(|client, node, pod| {
        let resolved = simulated_images::resolve(client, node, pod);
        async { resolved.await.inspect_err(|error| FAILURES.lock().push(error.to_string())) }.boxed()
    });
    write_image(cli.home())?;
    for tag in ["staging", "prod"] {
        cli.output(&format!("registry push shop.tar shop:{tag}"))?;
    }
    let create = |kubectl: &Kubectl, tag: &str, replicas: u32| {
        let labels = json!({"app": tag, PULL_LABEL: "true"});
        let image = format!("{}/shop:{tag}", gateway.url.authority());
        let pod = json!({"containers": [{"name": "main", "image": image, "command": ["sleep", "infinity"]}]});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
        kubectl.apply(
            &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": tag}, "spec": spec})
                .to_string(),
        )
    };
    cli.output("cluster create staging")?;
    create(&cli.kubectl("staging", "staging")?, "staging", 0)?;
    let token = cli.output("token create tests --allow test --cluster ci-* --fork-of staging")?;
    let origin = atproto::http::origin(&gateway.url);
    let run = |line: &str| cli.run_with_env(line, &[("SOCIALWEB_GATEWAY", &origin), ("SOCIALWEB_TOKEN", &token)]);
    let fork = |source: &str, name: &str| -> Result<Kubectl> {
        run(&format!("cluster fork {source} {name} --expires-after 1h"))?.ok()?;
        gateway.kubectl(&run(&format!("cluster kubeconfig {name}"))?.ok()?)
    };
    // A name that the token has written into one of its clusters gives a fork of that cluster no further image.
    create(&fork("staging", "ci-1")?, "prod", 0)?;
    let kubectl = fork("ci-1", "ci-2")?;
    kubectl.run_ok(&["scale", "deployment/staging", "deployment/prod", "--replicas=1"])?;
    kubectl.until("deployment/staging", |deployment| deployment["status"]["readyReplicas"] == 1)?;
    let is_refusal = |failure: &String| failure.contains("shop:prod") && failure.contains("may not pull the image");
    until("the refusal of the pull", WAIT_TIMEOUT, || Ok(FAILURES.lock().iter().any(is_refusal)))?;
    ensure!(kubectl.get("deployment/prod")?["status"]["readyReplicas"] != 1);
    for cluster in ["ci-2", "ci-1", "staging"] {
        cli.output(&format!("cluster delete {cluster}"))?;
    }
    fixture.gateway.env.teardown()
}
