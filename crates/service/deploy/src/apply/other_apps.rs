//! Finds the runs that would succeed while their address serves another app of the cluster.

use crate::hosts::hosts_of;
use crate::objects::{Kind, managed_selector};
use crate::{Error, NAMESPACE, Settings, elements, list_path, text};
use controller_runtime::{Client, ListOptions};
use serde_json::Value;

const MAX_NAMED_APPS: usize = 8;

/// Refuses a domain that another app has.
pub(super) async fn check_domains(client: &Client, settings: &Settings) -> Result<(), Error> {
    if settings.domains.is_empty() {
        return Ok(());
    }
    let options = ListOptions::labels(managed_selector());
    let ingresses = client.dynamic(Kind::Ingress.api_kind()).list(NAMESPACE, &options).await?;
    let (own, others): (Vec<&Value>, Vec<&Value>) =
        ingresses.iter().partition(|ingress| ingress["metadata"]["name"] == settings.name.as_str());
    let has_host = |ingress: &Value, domain: &str| hosts_of(ingress).any(|host| host == domain);
    // Apps may already share a domain, each with its own paths.
    for domain in settings.domains.iter().filter(|domain| !own.iter().any(|ingress| has_host(ingress, domain))) {
        if let Some(other) = others.iter().find(|ingress| has_host(ingress, domain)) {
            let other = text(&other["metadata"]["name"]);
            return Err(Error::Conflict(format!(
                "the app {other} of this cluster has {domain}; pass --name {other} to update that app, or deploy it with \
                 --unset {domain} first"
            )));
        }
    }
    Ok(())
}

/// Warns that a preview's source lacks the app `name`, if it has others.
pub(super) async fn new_app_in_preview(client: &Client, name: &str) -> Result<Option<String>, Error> {
    let list: Value = client.get_json(&list_path("/apis/apps/v1", "deployments", &managed_selector())).await?;
    let apps = elements(&list["items"]).iter().map(|deployment| text(&deployment["metadata"]["name"]));
    let flags: Vec<String> = apps.take(MAX_NAMED_APPS).map(|app| format!("--name {app}")).collect();
    if flags.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "the source of this preview has no app {name}, so it starts without that cluster's volumes and secrets; to \
         update one of its apps, pass {}",
        flags.join(" or ")
    )))
}
