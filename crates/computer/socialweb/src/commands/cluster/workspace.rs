//! `workspace kubeconfig`, which selects the local server or a gateway in the same way as the `cluster` commands.

use super::backend::connect;
use super::target::{self, Target};
use crate::arguments::workspace::{WorkspaceCommand, WorkspaceKubeconfigOptions};
use crate::kubeconfig::{self, Access};
use crate::output::Format;
use crate::paths::Paths;
use crate::remote::{Session, gateway_nsid, printable};
use anyhow::{Context, Result, ensure};
use api::Workspace;
use api::kcp::tenancy::is_path;
use atproto::xrpc::Call;
use controller_runtime::ApiKind;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: WorkspaceCommand) -> Result<ExitCode> {
    let WorkspaceCommand::Kubeconfig(options) = command;
    let WorkspaceKubeconfigOptions { path, file, lifetime, local, remote } = *options;
    let target = if local { Target::Local } else { target::select(paths, &remote).await? };
    let (response, context, user) = if let Target::Gateway(login) = target {
        ensure!(path.is_none(), "omit the path; a gateway's kubeconfig is valid in all workspaces of your account");
        let session = Session::new(*login)?;
        let call = Call::procedure(&gateway_nsid("getWorkspaceKubeconfig")).json(&json!({"ttlSeconds": lifetime}));
        (session.call(&call).await?, format!("workspace:{}", session.login.account()), "owner")
    } else {
        let path = path.unwrap_or_default();
        (issue_locally(paths, &path, lifetime).await?, path, "admin")
    };
    // A gateway's kubeconfig is never passed on as it is, because a kubeconfig can make kubectl run commands.
    let access = response["kubeconfig"].as_str().and_then(Access::parse);
    let access = access.context("the response contains no valid kubeconfig")?;
    let text = kubeconfig::render(&context, &access.url, &access.ca_pem, user, &access.credential);
    write_kubeconfig(output, &text, file, lifetime)
}

/// Prints a kubeconfig that is valid for `lifetime` seconds, or merges it into `file`.
pub fn write_kubeconfig(output: Format, text: &str, file: Option<PathBuf>, lifetime: u32) -> Result<ExitCode> {
    match file {
        None => output.print(&json!({"kubeconfig": text}), || printable(text))?,
        Some(file) => {
            let context = kubeconfig::merge_into_file(&file, text)?;
            output.print(&json!({"file": file.to_string_lossy(), "context": context}), || {
                let file = file.display();
                let minutes = lifetime.div_ceil(60);
                printable(&format!("wrote {file}, valid for {minutes} minutes; its current context is {context}"))
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Calls the `kubeconfig` subresource of a Workspace, and returns the status of the response.
async fn issue_locally(paths: &Paths, path: &str, lifetime_secs: u32) -> Result<Value> {
    let parts = if is_path(path) { path.rsplit_once(':') } else { None };
    let (parent, name) = parts.context(
        "give the path of a workspace below root, such as root:team; for root itself, use admin.kubeconfig in the \
         state directory",
    )?;
    let client = connect(paths).await?.cluster(parent);
    let workspaces = client.dynamic(ApiKind::of::<Workspace>());
    let body =
        json!({"apiVersion": api::API_VERSION, "kind": "Kubeconfig", "spec": {"expirationSeconds": lifetime_secs}});
    let response = workspaces.create_subresource("", name, api::KUBECONFIG, &body).await;
    let mut response: Value = response.with_context(|| format!("cannot issue a kubeconfig for {path}"))?;
    Ok(response["status"].take())
}
