//! OpenBao as the vault, tested against the real `bao`. The market story with OpenBao is in `renting.rs`.

mod driver;
mod keys;
mod moves;
mod server;

use anyhow::{Context, Result};
use e2e::gateway::string;
use e2e::openbao::{OpenBao, executable};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;

/// The policy that the manual recommends.
const POLICY: &str = r#"
path "secret/data/socialweb/*"     { capabilities = ["create", "read", "update"] }
path "secret/metadata/socialweb/*" { capabilities = ["list", "delete"] }
path "secret/destroy/socialweb/*"  { capabilities = ["update"] }
path "transit/encrypt/socialweb"   { capabilities = ["update"] }
path "transit/decrypt/socialweb"   { capabilities = ["update"] }
"#;

/// Returns the flags with which a server runs its own OpenBao.
pub(crate) fn server_flags() -> Result<Vec<String>> {
    Ok(vec!["--vault=openbao".to_owned(), format!("--openbao-executable={}", executable()?.display())])
}

/// Creates an AppRole with [`POLICY`], and returns the flags that log in with it. The first flag is `--vault`.
pub(crate) fn approle_flags(bao: &OpenBao) -> Result<Vec<String>> {
    bao.cli.write("sys/policies/acl/socialweb", &json!({"policy": POLICY}))?;
    bao.cli.run("auth enable approle")?;
    bao.cli.run("write auth/approle/role/socialweb token_policies=socialweb role_id=the-role")?;
    let secret_id = bao.cli.run("write -f auth/approle/role/socialweb/secret-id")?;
    let file = bao.directory().join("secret-id");
    fs::write(&file, string(&secret_id["data"]["secret_id"])? + "\n")?;
    Ok(vec![
        format!("--vault={}", bao.cli.url),
        format!("--openbao-ca-file={}", bao.cli.ca_file.as_ref().context("the server has no TLS")?.display()),
        "--openbao-role-id=the-role".to_owned(),
        format!("--openbao-secret-id-file={}", file.display()),
    ])
}

fn as_strs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Waits until the object of `kind` has a condition with this reason, and returns the condition's message.
pub(crate) fn wait_for_condition(root: &Kubectl, kind: &str, type_: &str, reason: &str) -> Result<String> {
    let (mut object, mut message) = (Value::Null, None);
    let result = until(&format!("{type_} with the reason {reason}"), WAIT_TIMEOUT, || {
        object = root.list(&[kind])?.pop().unwrap_or_default();
        let is_current = |condition: &Value| {
            condition.get("observedGeneration").is_none_or(|observed| *observed == object["metadata"]["generation"])
        };
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let found = conditions.find(|found| found["type"] == type_ && found["reason"] == reason && is_current(found));
        message = found.map(|found| found["message"].as_str().unwrap_or_default().to_owned());
        Ok(message.is_some())
    });
    result.with_context(|| format!("the object is {object:#}"))?;
    Ok(message.unwrap_or_default())
}

/// Runs a command of the program that must fail with `expected`.
fn expect_failure(env: &TestEnv, command: &str, flags: &[String], expected: &str) {
    let arguments: Vec<&str> = command.split(' ').chain(as_strs(flags)).collect();
    let error = format!("{:#}", env.run(&arguments).expect_err("the command must fail"));
    // The message starts with the command line.
    assert!(error.split_once("` failed").is_some_and(|(_, output)| output.contains(expected)), "{error}");
}
