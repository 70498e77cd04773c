//! The `cluster access` commands, and the checks and notes that other commands need for private clusters.

pub(crate) mod operations;

use super::backend::Backend;
use crate::arguments::access::{AccessCommand, LoadBalancers};
use crate::commands::deploy::list_cluster_apps;
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{gateway_nsid, printable};
use anyhow::{Context, Result, bail, ensure};
use api::Cluster;
use api::access::{AccessMode, Credential, CredentialKind};
use atproto::xrpc::Call;
use deploy::access::{Change, CreatedCredential, NewCredential, Summary};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Runs one of the commands.
pub(super) async fn run(backend: &Backend, output: Format, command: AccessCommand) -> Result<()> {
    match command {
        AccessCommand::Get { name } => {
            let summary = Summary::of(&backend.get(&name).await?)?;
            output.print(&summary, || printable(&describe(&summary)))
        }
        AccessCommand::Update { name, exempt_paths, load_balancers } => {
            let change = requested_change(exempt_paths, load_balancers)?;
            let summary = operations::update(backend, &backend.get(&name).await?, &change).await?;
            if summary.access == AccessMode::Public {
                eprintln!("note: cluster {name} is public, so this applies only to its private URLs");
            }
            output.print(&summary, || printable(&describe(&summary)))
        }
        AccessCommand::CreateLink { name, label, url, expires_after } => {
            let cluster = backend.get(&name).await?;
            let page = match url {
                Some(url) => String::from(url),
                None => default_site_url(backend, &cluster).await?,
            };
            let new = NewCredential { page: Some(page), ..new_credential(CredentialKind::Link, label, expires_after) };
            let created = operations::create_credential(backend, &cluster, &new).await?;
            report_credential(output, &name, &created)
        }
        AccessCommand::CreateSecret { name, label, expires_after } => {
            let new = new_credential(CredentialKind::Secret, label, expires_after);
            let created = operations::create_credential(backend, &backend.get(&name).await?, &new).await?;
            report_credential(output, &name, &created)
        }
        AccessCommand::Revoke { name, id } => {
            operations::revoke_credential(backend, &backend.get(&name).await?, &id).await?;
            output.print(&json!({"cluster": name, "revoked": id}), || format!("revoked {id}"))
        }
        AccessCommand::Token { name } => {
            let cluster = backend.get(&name).await?;
            let token = operations::visit_token(backend, &cluster).await?;
            output.print(&token, || printable(&token.token))
        }
        AccessCommand::Policy { private_previews } => policy(backend, output, private_previews).await,
    }
}

/// Gives an existing cluster this mode, and returns the updated cluster.
pub(super) async fn set_mode(backend: &Backend, name: &str, cluster: Cluster, mode: AccessMode) -> Result<Cluster> {
    if cluster.access_mode() == mode {
        return Ok(cluster);
    }
    operations::update(backend, &cluster, &Change { access: Some(mode), ..Change::default() }).await?;
    let updated = backend.get(name).await?;
    if let Some(warning) = deploy::access::closed_ports_warning(&cluster, &updated) {
        eprintln!("warning: {}", printable(&warning));
    }
    Ok(updated)
}

/// Says how to visit a cluster, if it is private. The command has succeeded, so a failed request only omits the note.
pub(crate) async fn print_visit_note(backend: &Backend, name: &str) {
    let Ok(Some(cluster)) = backend.find(name).await else { return };
    if !cluster.is_private() {
        return;
    }
    eprintln!("the cluster {name} is private");
    eprintln!("  members:   open the URL, and sign in");
    eprintln!("  guests:    `{PROGRAM} cluster access create-link {name} LABEL` prints a share link");
    eprintln!("  programs:  `{PROGRAM} cluster access token {name}` prints a value for the header Socialweb-Access");
}

fn requested_change(mut exempt_paths: Vec<String>, load_balancers: Option<LoadBalancers>) -> Result<Change> {
    ensure!(
        !exempt_paths.is_empty() || load_balancers.is_some(),
        "nothing to update; pass --exempt-path or --load-balancers. `cluster update --access` changes the mode"
    );
    let mut change =
        Change { open_load_balancers: load_balancers.map(|state| state == LoadBalancers::Open), ..Change::default() };
    if !exempt_paths.is_empty() {
        exempt_paths.retain(|path| !path.is_empty());
        change.exempt_paths = Some(exempt_paths);
    }
    Ok(change)
}

fn new_credential(kind: CredentialKind, name: String, ttl_seconds: Option<u32>) -> NewCredential {
    NewCredential { kind, name, ttl_seconds, page: None, created_by: None, has_private_routes: false }
}

async fn default_site_url(backend: &Backend, cluster: &Cluster) -> Result<String> {
    let subdomain_url = cluster.status.ingress_url.as_deref().context(deploy::NO_INGRESS)?;
    // The apps of a stopped cluster cannot be listed.
    let mut apps =
        list_cluster_apps(backend, cluster.metadata.name.as_deref().unwrap_or_default()).await.unwrap_or_default();
    if !cluster.is_private() {
        apps.retain(|app| app.has_private_url);
    }
    let urls: Vec<String> = apps.into_iter().filter_map(|app| app.url).collect();
    let has_subdomain = urls.iter().any(|url| url == subdomain_url.trim_end_matches('/'));
    match urls.as_slice() {
        [url] => Ok(url.clone()),
        [_, _, ..] if !has_subdomain => {
            bail!("the cluster has several URLs; pass --url with one of {}", printable(&urls.join(", ")))
        }
        _ => Ok(subdomain_url.to_owned()),
    }
}

fn report_credential(output: Format, cluster: &str, created: &CreatedCredential) -> Result<()> {
    output.print(created, || printable(created.url.as_deref().unwrap_or(&created.token)))?;
    let validity = created.credential.expires_at.map(|time| format!(", and expires at {time:.0}")).unwrap_or_default();
    let id = printable(&created.credential.id);
    eprintln!("note: it is not shown again{validity}; `{PROGRAM} cluster access revoke {cluster} {id}` ends it");
    Ok(())
}

fn describe(summary: &Summary) -> String {
    let mut lines = vec![format!("access:          {}", summary.access.as_str())];
    let is_open = summary.access == AccessMode::Public || summary.open_load_balancers;
    lines.push(format!("load balancers:  {}", if is_open { "open" } else { "closed" }));
    lines.extend(summary.exempt_paths.iter().map(|path| format!("exempt path:     {path}")));
    if !summary.credentials.is_empty() {
        let rows: Vec<Vec<String>> =
            summary.credentials.iter().map(|credential| credential_row(credential, summary.access)).collect();
        lines.push(String::new());
        lines.push(table(&["ID", "KIND", "LABEL", "OPENS", "EXPIRES", "AUTHOR"], &rows));
    }
    lines.join("\n")
}

/// Describes the private URLs that a credential opens in a cluster with this mode.
fn opened_urls(kind: CredentialKind, host: Option<&str>, mode: AccessMode) -> String {
    if kind == CredentialKind::Secret {
        return "all URLs".to_owned();
    }
    match (host, mode) {
        (Some(host), AccessMode::Public) => host.to_owned(),
        (Some(host), AccessMode::Private) => format!("{host}, and URLs that are not private by themselves"),
        (None, _) => "URLs that are not private by themselves".to_owned(),
    }
}

fn credential_row(credential: &Credential, mode: AccessMode) -> Vec<String> {
    let kind = if credential.kind == CredentialKind::Link { "link" } else { "secret" };
    vec![
        credential.id.clone(),
        kind.to_owned(),
        credential.name.clone(),
        opened_urls(credential.kind, credential.host.as_deref(), mode),
        credential.expires_at.map_or_else(|| "never".to_owned(), |time| format!("{time:.0}")),
        credential.created_by.clone().unwrap_or_else(|| "(owner)".to_owned()),
    ]
}

async fn policy(backend: &Backend, output: Format, private_previews: Option<bool>) -> Result<()> {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Policy {
        private_previews: bool,
        public_previews: Vec<String>,
    }
    let call = match private_previews {
        Some(is_required) => {
            Call::procedure(&gateway_nsid("updateAccessPolicy")).json(&json!({"privatePreviews": is_required}))
        }
        None => Call::query(&gateway_nsid("getAccessPolicy")),
    };
    let policy: Policy = backend.session.call(&call).await?;
    let text = if policy.private_previews {
        "new copies and new clusters with an expiry are private"
    } else {
        "new copies are private; --private-previews extends that to all new clusters with an expiry"
    };
    output.print(&policy, || text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_path_clears_the_list_and_an_omitted_flag_keeps_it() {
        assert_eq!(requested_change(vec![String::new()], None).unwrap().exempt_paths, Some(Vec::new()));
        assert_eq!(requested_change(Vec::new(), Some(LoadBalancers::Open)).unwrap().exempt_paths, None);
        assert!(requested_change(Vec::new(), None).unwrap_err().to_string().starts_with("nothing to update"));
    }
}
