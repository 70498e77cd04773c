//! Checks the settings of a run against the other apps of the cluster.

use crate::hosts::{FRONT_ANNOTATION, hosts_of};
use crate::objects::{Kind, annotation, managed_selector};
use crate::urls::{Urls, split_source};
use crate::{Error, NAMESPACE, Settings, text};
use api::Cluster;
use controller_runtime::{Client, ListOptions};
use node_api::apps::{START_AFTER_ANNOTATION, names};
use serde_json::Value;

/// Refuses a domain that another app has.
pub(super) async fn check_domains(client: &Client, settings: &Settings) -> Result<(), Error> {
    let declared = settings.service.iter().flat_map(|service| &service.domains);
    let domains: Vec<&String> = settings.domains.iter().chain(declared).collect();
    if domains.is_empty() {
        return Ok(());
    }
    let options = ListOptions::labels(managed_selector());
    let ingresses = client.dynamic(Kind::Ingress.api_kind()).list(NAMESPACE, &options).await?;
    let (own, others): (Vec<&Value>, Vec<&Value>) =
        ingresses.iter().partition(|ingress| ingress["metadata"]["name"] == settings.name.as_str());
    let has_host = |ingress: &Value, domain: &str| hosts_of(ingress).any(|host| host == domain);
    // Apps may already share a domain, each with its own paths.
    for domain in domains.into_iter().filter(|domain| !own.iter().any(|ingress| has_host(ingress, domain))) {
        if let Some(other) = others.iter().find(|ingress| has_host(ingress, domain)) {
            let other = text(&other["metadata"]["name"]);
            // Ingresses change at once, so a failed run would leave the domain at a service that does not run.
            if settings.service.is_some() {
                let name = &settings.name;
                return Err(Error::Conflict(format!(
                    "the app {other} of this cluster has {domain}; deploy {name} without it, and then move it in two runs: \
                     one that removes it, and one that adds it"
                )));
            }
            return Err(Error::Conflict(format!(
                "the app {other} of this cluster has {domain}; update that app, or remove the domain there first"
            ))
            .with_cli_hint(format!(", with --name {other} --unset {domain}")));
        }
    }
    Ok(())
}

/// Refuses a new app that would get the cluster's subdomain, if a project's service has that.
pub(super) async fn check_no_front(client: &Client) -> Result<(), Error> {
    let options = ListOptions::labels(managed_selector());
    let ingresses = client.dynamic(Kind::Ingress.api_kind()).list(NAMESPACE, &options).await?;
    let Some(front) = ingresses.iter().find(|ingress| annotation(ingress, FRONT_ANNOTATION) == "true") else {
        return Ok(());
    };
    let other = text(&front["metadata"]["name"]);
    Err(Error::Conflict(format!(
        "the service {other} has the URL of an app with the cluster's name; choose another name"
    )))
}

/// Refuses a dependency that does not exist or would wait for this app, and a URL variable whose app has no URL.
pub(super) async fn check_references(
    client: &Client,
    cluster: &Cluster,
    settings: &Settings,
    urls: &Urls,
) -> Result<(), Error> {
    for (variable, source) in &settings.url_variables {
        let (app, _) = split_source(source);
        if cluster.status.ingress_url.is_some() && !urls.contains_key(app) {
            return Err(Error::Invalid(format!(
                "{variable} needs the URL of {app}; name an app of this cluster that has one"
            )));
        }
    }
    let mut apps = settings.depends_on.clone().unwrap_or_default();
    let direct_count = apps.len();
    for index in 0..crate::MAX_LISTED_OBJECTS {
        let Some(app) = apps.get(index).cloned() else { break };
        let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, &app).await?.unwrap_or_default();
        if index < direct_count
            && client.dynamic(Kind::Service.api_kind()).get_summary(NAMESPACE, &app).await?.is_none()
        {
            return Err(Error::Invalid(format!(
                "the cluster has no app or Service {app} to depend on; deploy it first"
            )));
        }
        for other in names(annotation(&deployment["spec"]["template"], START_AFTER_ANNOTATION)) {
            if other == settings.name {
                return Err(Error::Invalid(format!(
                    "{app} depends on {other}, so neither would start after a sleep; remove one dependency"
                )));
            }
            if crate::check_name(other).is_ok() && !apps.iter().any(|known| known == other) {
                apps.push(other.to_owned());
            }
        }
    }
    Ok(())
}
