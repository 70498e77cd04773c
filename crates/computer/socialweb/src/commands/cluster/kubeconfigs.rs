//! `cluster kubeconfig | list-kubeconfigs | revoke-kubeconfig`.

use super::backend::{Backend, Issued, KubeconfigRecord};
use super::exec_plugin;
use crate::arguments::KubeconfigOptions;
use crate::arguments::remote::ConfigFlag;
use crate::kubeconfig;
use crate::output::{Format, table};
use crate::paths::expand_home;
use crate::remote::printable;
use anyhow::Result;
use jiff::Timestamp;
use serde_json::json;

/// Prints a new kubeconfig, or merges it into a file.
pub(super) async fn issue(
    backend: &Backend,
    config: &ConfigFlag,
    output: Format,
    options: KubeconfigOptions,
) -> Result<()> {
    let KubeconfigOptions { name, file, lifetime, exec, no_expiry } = options;
    let file = file.map(expand_home).transpose()?;
    let issued = backend.issue(&name, (!no_expiry).then_some(lifetime)).await?;
    let context = backend.context_name(&name);
    let user = backend.user_name();
    // A gateway's kubeconfig is never passed on as it is, because a kubeconfig can make kubectl run commands.
    let access = &issued.access;
    let text = if exec {
        let settings = exec_plugin::configure(backend, config, &name, lifetime, &issued)?;
        kubeconfig::render_with_user(&context, &access.url, &access.ca_pem, user, json!({"exec": settings}))
    } else {
        kubeconfig::render(&context, &access.url, &access.ca_pem, user, &access.credential)
    };
    let (mut result, message) = match file {
        None => (json!({"kubeconfig": text}), text),
        Some(file) => {
            let merged = kubeconfig::merge_into_file(&file, &text);
            if let (Err(_), Some(serial)) = (&merged, &issued.serial) {
                // The certificate is unused. The file error matters more than a failure to revoke it.
                let _ = backend.revoke_kubeconfig(&name, serial).await;
            }
            let context = merged?;
            let validity = match (exec, no_expiry) {
                (true, _) => "which renews its certificate".to_owned(),
                (_, true) => "valid until it is revoked".to_owned(),
                _ => format!("valid for {} minutes", granted_seconds(&issued, lifetime).div_ceil(60)),
            };
            let message = format!("wrote {}, {validity}; its current context is {context}", file.display());
            (json!({"file": file.to_string_lossy(), "context": context}), message)
        }
    };
    if let Some(serial) = issued.serial {
        result["serial"] = serial.into();
    }
    output.print(&result, || printable(&message))
}

fn granted_seconds(issued: &Issued, requested: u32) -> u32 {
    let Some(not_after) = issued.not_after else { return requested };
    u32::try_from(Timestamp::now().duration_until(not_after).as_secs()).map_or(requested, |left| left.min(requested))
}

pub(super) async fn list(backend: &Backend, output: Format, name: &str) -> Result<()> {
    let records = backend.list_kubeconfigs(name).await?;
    let row = |record: &KubeconfigRecord| {
        let status = match record.revoked {
            true => "Revoked",
            false if record.not_after < Timestamp::now() => "Expired",
            false => "Valid",
        };
        vec![
            printable(&record.serial),
            status.to_owned(),
            record.created_at.map_or_else(|| "-".to_owned(), |time| format!("{time:.0}")),
            if record.no_expiry { "never".to_owned() } else { format!("{:.0}", record.not_after) },
        ]
    };
    output.print(&records, || match records.as_slice() {
        [] => "no kubeconfigs".to_owned(),
        records => table(&["SERIAL", "STATUS", "CREATED", "EXPIRES"], &records.iter().map(row).collect::<Vec<_>>()),
    })
}

pub(super) async fn revoke(backend: &Backend, output: Format, name: &str, serial: &str) -> Result<()> {
    // OpenSSL prints serial numbers in upper case or with colons.
    let serial = serial.trim().replace(':', "").to_ascii_lowercase();
    backend.revoke_kubeconfig(name, &serial).await?;
    output.print(&json!({"revoked": serial}), || {
        format!(
            "kubeconfig {serial} of cluster {name} is revoked\n\
             note: a kubeconfig created with --exec gets a new certificate until its session ends"
        )
    })
}
