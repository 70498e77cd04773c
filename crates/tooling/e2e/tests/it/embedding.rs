//! Drives the `greetings` example of the `control-plane` crate with kubectl.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Kubectl, WAIT_TIMEOUT, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use test_support::ProcessGuard;

#[test]
fn the_example_serves_and_reconciles_its_kind() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let home = test_support::tempdir();
    let example =
        Example { program: artifacts.program.with_file_name("examples/greetings"), state: home.path().join("state") };
    let kubectl = Kubectl::new(&artifacts.kubectl, home.path(), example.kubeconfig());
    let mut process = example.start()?;
    assert_eq!(fs::metadata(kubectl.kubeconfig())?.permissions().mode() & 0o777, 0o600);

    kubectl.apply(&greeting("default", "world", "World"))?;
    kubectl.until("greeting/world", |object| object["status"]["message"] == "Hello, World!")?;
    kubectl.apply(&greeting("default", "world", "Mars"))?;
    kubectl.until("greeting/world", |object| object["status"]["message"] == "Hello, Mars!")?;
    let table = kubectl.output(&["get", "greetings"])?;
    ensure!(table.contains("MESSAGE") && table.contains("Hello, Mars!"), "{table}");
    let explanation = kubectl.output(&["explain", "greeting.spec.name"])?;
    ensure!(explanation.contains("The name to greet."), "{explanation}");
    let wrong_type = greeting("default", "invalid", "x").replace("\"x\"", "7");
    kubectl.run_with(&["apply", "-f", "-"], wrong_type)?.expect_error("spec.name")?;

    // The garbage collector follows a reference to an owner of the new kind.
    kubectl.apply(&greeting("default", "owner", "Owner"))?;
    let uid = kubectl.get("greeting/owner")?["metadata"]["uid"].take();
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Greeting", "name": "owner", "uid": uid});
    let metadata = json!({"name": "owned", "ownerReferences": [owner]});
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string())?;
    kubectl.run_ok(&["delete", "greeting/owner"])?;
    until("the ConfigMap to be collected", WAIT_TIMEOUT, || {
        Ok(kubectl.names(&["configmap/owned", "--ignore-not-found"])?.is_empty())
    })?;

    kubectl.run_ok(&["create", "namespace", "temporary"])?;
    kubectl.apply(&greeting("temporary", "visitor", "Visitor"))?;
    kubectl.run_ok(&["delete", "namespace", "temporary"])?;
    assert_eq!(kubectl.names(&["greetings", "--all-namespaces"])?, ["greeting.example.com/world"]);

    let mut second = ProcessGuard::spawn(example.command().stderr(Stdio::piped()));
    ensure!(!wait_for_exit(&mut second)?.success(), "a second process opened the directory");
    let mut message = String::new();
    second.child().stderr.take().context("stderr is not piped")?.read_to_string(&mut message)?;
    ensure!(message.contains("is in use by another control plane"), "{message}");

    let before = kubectl.get("greeting/world")?;
    process.kill();
    let mut process = example.start()?;
    assert_eq!(kubectl.get("greeting/world")?, before);
    kubectl.apply(&greeting("default", "world", "Venus"))?;
    kubectl.until("greeting/world", |object| object["status"]["message"] == "Hello, Venus!")?;

    kill_process(Pid::from_child(process.child()), Signal::TERM)?;
    let status = wait_for_exit(&mut process)?;
    ensure!(status.success(), "the example stopped with {status}");
    Ok(())
}

struct Example {
    program: PathBuf,
    state: PathBuf,
}

impl Example {
    fn kubeconfig(&self) -> PathBuf {
        self.state.join("kubeconfig")
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(&self.state);
        command
    }

    /// Starts the example, and waits until it has written a kubeconfig for its new port.
    fn start(&self) -> Result<ProcessGuard> {
        ensure!(self.program.exists(), "{} is missing; run `cargo xtask e2e embedding`", self.program.display());
        let previous = read_if_present(&self.kubeconfig());
        let mut process = ProcessGuard::spawn(&mut self.command());
        until("the example to write its kubeconfig", WAIT_TIMEOUT, || {
            ensure!(process.child().try_wait()?.is_none(), "the example exited");
            Ok(read_if_present(&self.kubeconfig()) != previous)
        })?;
        Ok(process)
    }
}

fn read_if_present(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok()
}

fn wait_for_exit(process: &mut ProcessGuard) -> Result<ExitStatus> {
    until("the example to exit", WAIT_TIMEOUT, || Ok(process.child().try_wait()?.is_some()))?;
    Ok(process.child().wait()?)
}

fn greeting(namespace: &str, name: &str, greeted: &str) -> String {
    let metadata = json!({"namespace": namespace, "name": name});
    json!({"apiVersion": "example.com/v1", "kind": "Greeting", "metadata": metadata, "spec": {"name": greeted}})
        .to_string()
}
