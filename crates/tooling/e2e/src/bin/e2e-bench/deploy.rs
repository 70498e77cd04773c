//! The part of `cargo xtask bench ingress` that compares `deploy` with `kubectl apply`.
//!
//! Both start the same Deployment of a cached image at zero nodes. `deploy` also creates the cluster, and its time ends
//! with the first response from its URL.

use crate::ingress::{apply_to_ready, measure_medians};
use anyhow::{Context, Result};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, TestEnv, archive_with_script};
use serde_json::{Value, json};
use std::time::Instant;

const NAME: &str = "web";
const IMAGE: &str = "localhost/web:1";
const SCRIPT: &str = "echo hello > /index.html; trap exit TERM; httpd -f -h / & wait";

pub(super) fn run(runs: u32) -> Result<()> {
    let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG])?;
    let archive = archive_with_script(env.directory(), SCRIPT)?;
    env.run(&["admin", "image", "import", archive.to_str().context("invalid path")?, "--name", IMAGE])?;
    let deploy = |flags: &[&str]| env.run(&[&["deploy", IMAGE, "--from=registry", "--port=80"], flags].concat());
    let objects: Value = serde_json::from_str(&deploy(&["--dry-run", "--output=json"])?)?;
    let deployment = objects["items"].as_array().into_iter().flatten().find(|object| object["kind"] == "Deployment");
    let manifest = deployment.context("the dry run has no Deployment")?.to_string();

    let [apply, first_response] = measure_medians(runs, "seconds", ["apply to Ready", "deploy to response"], || {
        let apply = apply_to_ready(&env, &env.cluster(NAME, &[])?, &manifest)?;
        env.run(&["cluster", "delete", NAME])?;
        let started = Instant::now();
        let url = deploy(&[])?;
        Site::of_cluster(&json!({"status": {"ingressUrl": url.trim()}}))?.expect("/", 200, "hello")?;
        let first_response = started.elapsed().as_secs_f64();
        env.run(&["cluster", "delete", NAME])?;
        Ok([apply, first_response])
    })?;
    println!("deploy to response - apply to Ready: {:.2} s (target: at most 1)\n", first_response - apply);
    env.teardown()
}
