//! The CLI on a workstation: questions and progress on a terminal, kubeconfig contexts, and images of a local container
//! engine. No node starts.

use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::{Artifacts, Cli, Kubectl, Mode, Streaming, TestEnv, WAIT_TIMEOUT};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const QUESTION: &str = "[y/N]";
const VOLUME: &str = "{apiVersion: v1, kind: PersistentVolume, metadata: {name: data}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data},
  claimRef: {namespace: shop, name: orders}}}";
const SNAPSHOT: &str = "{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshotContent, metadata: {name: kept},
  spec: {driver: disk.socialweb.computer, deletionPolicy: Retain, source: {snapshotHandle: snapshot-1},
  volumeSnapshotRef: {namespace: shop, name: monday}}}";

/// Starts the CLI on a pseudo-terminal.
fn on_terminal(cli: &Cli, line: &str, variables: &[(&str, &str)]) -> Result<Streaming> {
    let program = cli.command("");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &format!("exec \"$PROGRAM\" {line}"), "/dev/null"]);
    for (name, value) in program.get_envs() {
        match value {
            Some(value) => script.env(name, value),
            None => script.env_remove(name),
        };
    }
    script.env("PROGRAM", program.get_program()).env("SHELL", "/bin/sh").envs(variables.iter().copied());
    Streaming::start(script.current_dir(cli.home()))
}

/// Runs `cluster delete` on a terminal, and types `answer` once it asks. Returns whether it succeeded, and its output.
fn delete(cli: &Cli, arguments: &str, variables: &[(&str, &str)], answer: Option<&str>) -> Result<(bool, String)> {
    let mut terminal = on_terminal(cli, &format!("cluster delete {arguments}"), variables)?;
    if let Some(answer) = answer {
        terminal.wait_for_output(QUESTION, WAIT_TIMEOUT)?;
        terminal.write_stdin(&format!("{answer}\n"))?;
    }
    let (status, output) = terminal.wait(WAIT_TIMEOUT)?;
    ensure!(output.contains(QUESTION) == answer.is_some(), "{output}");
    Ok((status.success(), output))
}

/// Returns the names of all clusters, users and contexts in the kubeconfig.
fn entries(kubectl: &Kubectl) -> Result<String> {
    let names = "jsonpath={.clusters[*].name} {.users[*].name} {.contexts[*].name}";
    Ok(kubectl.output(&["config", "view", "-o", names])?.trim().to_owned())
}

#[test]
fn a_remote_deletion_asks_and_removes_the_context() -> Result<()> {
    let fixture = Fixture::with_flags(&[])?;
    let (cli, variables) = (&fixture.cli, [("KUBECONFIG", "missing:contexts")]);
    cli.output("cluster create kept")?;
    cli.output("cluster create ci")?;
    cli.kubectl("contexts", "kept")?;
    let kubectl = cli.kubectl("contexts", "ci --exec")?;
    kubectl.apply(VOLUME)?;
    let (is_deleted, output) = delete(cli, "ci", &variables, Some("no"))?;
    ensure!(!is_deleted && output.contains("shop/orders (1Gi)"), "{output}");
    kubectl.run_ok(&["get", "persistentvolume/data"])?;
    // The volumes of a stopped cluster cannot be listed.
    cli.output("cluster stop ci")?;
    let (is_deleted, output) = delete(cli, "ci", &variables, Some("yes"))?;
    ensure!(is_deleted && output.contains("all of its volumes"), "{output}");
    assert_eq!(entries(&kubectl)?, "kept.first.test owner@kept.first.test kept.first.test");
    fixture.gateway.env.teardown()
}

#[test]
fn a_long_wait_shows_its_elapsed_time_on_a_terminal() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let terminal = on_terminal(&cli, "cluster list --local", &[])?;
    terminal.wait_for_output("s] waiting for the control plane", WAIT_TIMEOUT).map(drop)
}

#[test]
fn an_image_is_imported_from_podman() -> Result<()> {
    let (artifacts, directory) = (Artifacts::from_environment()?, tempfile::tempdir()?);
    let (cli, dir) = (Cli::new(artifacts.clone())?, directory.path().to_string_lossy());
    let [storage_conf, engine_conf] = ["storage.conf", "engine.conf"].map(|name| format!("{dir}/{name}"));
    fs::write(&storage_conf, format!("[storage]\ndriver = 'vfs'\ngraphroot = '{dir}/root'\nrunroot = '{dir}/run'"))?;
    fs::write(&engine_conf, format!("[engine]\ntmp_dir = '{dir}/tmp'\nlock_type = 'file'\nevents_logger = 'none'"))?;
    // This `docker` hides the host's, whose daemon a test must not use.
    let docker = Path::new(&*dir).join("docker");
    symlink("/bin/false", &docker)?;
    let path = format!("{dir}:/usr/bin:/usr/sbin:/bin");
    let variables = [("CONTAINERS_STORAGE_CONF", &*storage_conf), ("CONTAINERS_CONF", &*engine_conf), ("PATH", &*path)];
    let podman = |arguments: &[&str]| {
        let (status, output) =
            Streaming::start(Command::new("podman").args(arguments).envs(variables))?.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "podman {arguments:?}: {output}");
        Ok(output)
    };
    podman(&["load", "--input", &artifacts.image.to_string_lossy()])?;
    podman(&["tag", e2e::IMAGE, "app:1", "app:latest"])?;
    let podman_images = podman(&["images", "--quiet", "--no-trunc"])?;

    let import = |arguments: &str| cli.run_with_env(&format!("admin image import {arguments}"), &variables);
    import("app:1")?.ok()?;
    import("app:2")?.expect_error("podman: Error: app:2: image not known")?;
    import("app:1 --from docker")?.expect_error("neither a file nor a local image")?;
    import("app.tar")?.expect_error("No such file")?;
    // Podman takes Docker's arguments, so it can stand in for it, as in the package podman-docker.
    fs::remove_file(&docker)?;
    symlink("/usr/bin/podman", &docker)?;
    import("app --from docker --name localhost/renamed:2")?.ok()?;

    let images = cli.json("admin image list")?;
    let names: Vec<_> = images.as_array().unwrap().iter().map(|image| image["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["docker.io/library/app:1", "localhost/renamed:2"]);
    ensure!(podman_images.contains(images[0]["id"].as_str().unwrap()), "{images} is not in {podman_images}");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_local_deletion_asks_about_volumes_and_removes_the_context() -> Result<()> {
        let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let (state, home) = (env.directory().join("state"), cli.home().to_string_lossy());
        let variables = [("SOCIALWEB_STATE", &*state.to_string_lossy()), ("HOME", &*home), ("KUBECONFIG", "")];
        let run = |line: &str| cli.run_with_env(line, &variables)?.ok();
        let kubectl = env.root_kubectl().with_kubeconfig(cli.home().join(".kube/config"));
        for name in ["empty", "asked", "forced", "scripted"] {
            run(&format!("cluster create {name}"))?;
            run(&format!("cluster kubeconfig {name} --file .kube/config"))?;
            if name != "empty" {
                kubectl.apply(VOLUME)?;
            }
        }

        let (is_deleted, output) = delete(&cli, "asked", &variables, Some(""))?;
        ensure!(!is_deleted && output.contains("shop/orders (1Gi)"), "{output}");
        kubectl.run_ok(&["--context=asked", "get", "persistentvolume/data"])?;
        // A snapshot outlives its volume.
        kubectl.run_ok(&["--context=asked", "delete", "persistentvolume/data"])?;
        kubectl.run_with(&["--context=asked", "create", "-f", "-"], SNAPSHOT)?.ok()?;
        let (is_deleted, output) = delete(&cli, "asked", &variables, Some("n"))?;
        ensure!(!is_deleted && output.contains("shop/monday (snapshot)"), "{output}");
        for (arguments, answer) in [("asked", Some("y")), ("empty", None), ("forced --yes", None)] {
            let (is_deleted, output) = delete(&cli, arguments, &variables, answer)?;
            ensure!(is_deleted && output.contains("removed the context"), "{output}");
        }
        assert_eq!(entries(&kubectl)?, "scripted admin@scripted scripted");
        kubectl.run_ok(&["get", "persistentvolume/data"])?;

        run("cluster delete scripted")?;
        assert_eq!((entries(&kubectl)?.as_str(), run("cluster list")?.trim()), ("", "no clusters"));
        env.teardown()
    }
}

#[test]
fn a_wait_for_a_server_without_its_store_names_the_cause() -> Result<()> {
    let mut etcd = e2e::stores::Etcd::start(1)?;
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let mut env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    env.stop()?;
    env.run(&["admin", "store", "migrate", "--to", &etcd.url()])?;
    env.set_flags(&["--no-prepare", "--store", &etcd.url()]);
    env.start()?;
    etcd.stop_member(0);
    let line = format!("cluster list --local --state {}", env.directory().join("state").display());
    on_terminal(&cli, &line, &[])?.wait_for_output("plane: the store is unavailable", WAIT_TIMEOUT)?;
    etcd.restart_member(0)?;
    env.teardown()
}
