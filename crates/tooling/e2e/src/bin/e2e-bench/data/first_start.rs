//! Measures the first start of a large program on a rented node, which fetches the blocks of its image on demand.

use super::report::{RATE, Results};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Kubectl, Registry};
use serde_json::json;
use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const CASE: &str = "rented, large program";
pub(super) const FIRST_START: &str = "s, first start";
pub(super) const PULL_AND_START: &str = "s, pull and start";
const CACHED_START: &str = "s, cached start";
const DOWNLOAD: &str = "s, download alone";
const COLD_READ_CASE: &str = "rented, cold sequential read of an image";

const POD: &str = "program";
/// kubectl is a static program of about 60 MB. The initializers of its packages touch pages throughout the file.
const START_COMMAND: &str = "./kubectl version --client";
const COLD_FILE_MIB: usize = 32;

/// The cluster has one node, which is running.
pub(super) fn measure(
    artifacts: &Artifacts,
    registry: &Registry,
    kubectl: &Kubectl,
    results: &mut Results,
) -> Result<()> {
    registry.create_secret(kubectl, "registry")?;
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    run_tar(directory, &["-xf", &artifacts.image.canonicalize()?.to_string_lossy(), "layer.tar"])?;
    let busybox_layer = directory.join("layer.tar");
    fs::copy(&artifacts.kubectl, directory.join("kubectl"))?;
    let program_layer = create_layer(directory, "kubectl")?;

    // Each round has a new image, for which the node has no cached blocks and the server has no start profile.
    let image_count = Cell::new(0_u32);
    let round = || {
        image_count.set(image_count.get() + 1);
        let content = image_count.get().to_be_bytes().repeat((COLD_FILE_MIB << 20) / size_of::<u32>());
        fs::write(directory.join("cold"), content)?;
        let cold_layer = create_layer(directory, "cold")?;
        let layers = [busybox_layer.as_path(), cold_layer.as_path(), program_layer.as_path()];
        let name = format!("program:{}", image_count.get());
        let image = registry.push(&name, &layers, &json!({"Env": ["PATH=/bin"]}))?;
        let compressed_layer = fs::read(registry.top_layer_file(&image)?)?;
        start_pod(kubectl, &image)?;

        let first_start = time_in_pod(kubectl, &format!("cd / && {START_COMMAND}"), &[])?;
        let cached_start = time_in_pod(kubectl, &format!("cd / && {START_COMMAND}"), &[])?;
        let cold_read = time_in_pod(kubectl, "dd if=/cold of=/dev/null bs=64k", &[])?;
        let download = time_in_pod(kubectl, "cat", &compressed_layer)?;
        let pull_and_start =
            time_in_pod(kubectl, &format!("cd /tmp && tar -xz && {START_COMMAND}"), &compressed_layer)?;
        kubectl.run_ok(&["delete", "pod", POD])?;
        Ok([first_start, pull_and_start, cached_start, download, cold_read])
    };
    let units = [FIRST_START, PULL_AND_START, CACHED_START, DOWNLOAD, "s, cold read"];
    let [.., cold_read] = results.measure(CASE, units, round)?;
    results.insert(COLD_READ_CASE, RATE, COLD_FILE_MIB as f64 / cold_read);
    Ok(())
}

fn start_pod(kubectl: &Kubectl, image: &str) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": POD}, "spec": {
        "imagePullSecrets": [{"name": "registry"}], "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": image, "command": ["sleep", "1d"]}]}});
    kubectl.apply(&pod.to_string())?;
    kubectl.wait(&["pod", POD], "--for=condition=Ready")
}

/// Returns the seconds that `script` takes. `input` reaches its stdin over the node's link.
fn time_in_pod(kubectl: &Kubectl, script: &str, input: &[u8]) -> Result<f64> {
    let script = format!("({script}) >/dev/null");
    let arguments = ["exec", "--stdin", POD, "--", "time", "-f", "%e", "sh", "-c", &script];
    let output = kubectl.run_with(&arguments, input)?;
    let stderr = output.errors.clone();
    output.ok()?;
    let seconds = stderr.lines().rev().find_map(|line| line.trim().parse::<f64>().ok());
    seconds.with_context(|| format!("`time` printed no duration: {stderr}"))
}

/// Creates an uncompressed layer that has one file of `directory`.
fn create_layer(directory: &Path, file: &str) -> Result<PathBuf> {
    let layer = format!("{file}.tar");
    run_tar(directory, &["--owner=0", "--group=0", "-cf", &layer, file])?;
    Ok(directory.join(layer))
}

fn run_tar(directory: &Path, arguments: &[&str]) -> Result<()> {
    let status = Command::new("tar").args(arguments).current_dir(directory).status().context("cannot run tar")?;
    ensure!(status.success(), "`tar {}` failed", arguments.join(" "));
    Ok(())
}
