//! The client's files and credential helpers on Windows. `cargo xtask e2e client-platforms` provides Wine.

use super::{expect_output, sign_in};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, outcome, string};
use e2e::{Artifacts, Cli, CommandOutput, Kubectl};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Wine sets the profile's variables when it starts a program, so only a Windows process can change them.
const BATCH_PROLOGUE: &str = r"@echo off
set USERPROFILE=%CD%
set LOCALAPPDATA=%CD%\AppData\Local
set PATH=C:\Program Files;%CD%\.local\bin;%PATH%
";
const OTHER_KUBECONFIG: &str = "contexts:\r\n- {name: work, context: {cluster: work, user: me}}\r\n";

/// Creates the profile of a user whose name is not ASCII, and moves the client's logins to their default place in it.
fn create_profile(client: &Cli) -> Result<PathBuf> {
    let profile = client.home().join("José Núñez");
    fs::create_dir_all(profile.join("AppData"))?;
    fs::rename(client.home().join("config"), profile.join("AppData/Local"))?;
    Ok(profile)
}

/// Runs a line of a batch file as the user of `profile`.
fn cmd(profile: &Path, line: &str) -> Result<CommandOutput> {
    fs::write(profile.join("test.cmd"), format!("{BATCH_PROLOGUE}{line}\n").replace('\n', "\r\n"))?;
    let mut wine = Command::new("wine");
    wine.args(["cmd", "/c", "test.cmd"]).current_dir(profile);
    for variable in ["KUBECONFIG", "DOCKER_CONFIG", "SOCIALWEB_CONFIG", "SOCIALWEB_GATEWAY", "SOCIALWEB_TOKEN"] {
        wine.env_remove(variable);
    }
    Cli::run_command(&mut wine)
}

/// Returns a kubectl for Linux that runs the kubeconfig's exec plugin through Wine.
fn kubectl_for(profile: &Path, kubeconfig: &Path) -> Result<Kubectl> {
    let mut config: Value = yaml_serde::from_slice(&fs::read(kubeconfig)?)?;
    let exec = &mut config["users"][0]["user"]["exec"];
    let program = std::mem::replace(&mut exec["command"], json!("wine"));
    exec["args"].as_array_mut().context("the kubeconfig has no exec plugin")?.insert(0, program);
    // kubectl starts with an empty environment.
    let variables = std::env::vars().filter(|(name, _)| name.starts_with("WINE") || name == "LC_ALL");
    exec["env"] = variables.map(|(name, value)| json!({"name": name, "value": value})).collect();
    let copy = profile.join("linux.kubeconfig");
    fs::write(&copy, config.to_string())?;
    Ok(Kubectl::new(&Artifacts::from_environment()?.kubectl, profile, copy))
}

#[test]
fn an_exec_kubeconfig_is_merged_renewed_and_removed() -> Result<()> {
    let fixture = sign_in()?;
    expect_output(&fixture.cli, "cluster create ci", "is Ready")?;
    let did = string(&fixture.cli.json("whoami")?["did"])?;
    let profile = create_profile(&fixture.cli)?;
    let kubeconfig = profile.join(".kube/config");
    fs::create_dir(profile.join(".kube"))?;
    fs::write(&kubeconfig, OTHER_KUBECONFIG)?;

    let issued = cmd(&profile, "socialweb -o json cluster kubeconfig ci --exec --file ~/.kube/config")?.ok()?;
    let kubectl = kubectl_for(&profile, &kubeconfig)?;
    ensure!(kubectl.output(&["auth", "whoami"])?.contains(&did));
    let serial = string(&serde_json::from_str::<Value>(&issued)?["serial"])?;
    cmd(&profile, &format!("socialweb cluster revoke-kubeconfig ci {serial}"))?.ok()?;
    ensure!(kubectl.output(&["auth", "whoami"])?.contains(&did));

    cmd(&profile, "socialweb cluster delete ci")?.ok()?;
    let remaining: Value = yaml_serde::from_slice(&fs::read(&kubeconfig)?)?;
    assert_eq!(remaining["contexts"], yaml_serde::from_str::<Value>(OTHER_KUBECONFIG)?["contexts"]);
    fixture.gateway.env.teardown()
}

#[test]
fn the_credential_helper_is_a_batch_file_that_works_until_logout() -> Result<()> {
    let fixture = sign_in()?;
    let profile = create_profile(&fixture.cli)?;
    let installed = cmd(&profile, "socialweb -o json registry install-helper")?;
    assert_eq!(installed.errors, "");
    let registry = string(&serde_json::from_str::<Value>(&installed.ok()?)?["registry"])?;
    let docker_config: Value = serde_json::from_slice(&fs::read(profile.join(".docker/config.json"))?)?;
    assert_eq!(docker_config["credHelpers"][&registry], "socialweb");

    fs::write(profile.join("request"), registry)?;
    let get = || cmd(&profile, "cmd /c docker-credential-socialweb get < request");
    let answer = get()?.ok()?;
    ensure!(get()?.ok()? == answer, "the helper did not cache its token");
    let credential = Credential::Bearer(string(&serde_json::from_str::<Value>(&answer)?["Secret"])?);
    assert_eq!(outcome(&fixture.gateway.get(&credential, "/v2/")?), "200");

    cmd(&profile, "socialweb logout")?.ok()?;
    let refusal = get()?;
    ensure!(!refusal.status.success() && refusal.output.starts_with("credentials not found"), "{refusal:?}");
    fixture.gateway.env.teardown()
}
