//! Keeps the Ingress that a release without a URL has deleted, so that a rollback brings back its host names.
//!
//! An annotation of the app's Service has the Ingress's annotations and spec.

use crate::hosts::{Address, hosts_of};
use crate::objects::{self, Kind, PROJECT_LABEL, annotation, edit_list, managed_selector, set_annotation};
use crate::{Error, NAMESPACE, Settings, private_urls, text};
use api::Cluster;
use api::access::{AUTH_ANNOTATION, AUTH_REQUIRED};
use controller_runtime::{Client, ClientError, ListOptions, Patch};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const REMOVED_INGRESS_ANNOTATION: &str = "socialweb.computer/removed-ingress";
/// A rollback replaces a larger Ingress with one that has only the app's own host name.
const MAX_BYTES: usize = 32 << 10;

#[derive(Default, Deserialize)]
struct Saved {
    annotations: Option<Map<String, Value>>,
    spec: Map<String, Value>,
}

/// Describes an Ingress on its Service, before it is deleted.
pub(crate) fn record(service: &mut Value, ingress: &Value) {
    let saved = json!({"annotations": ingress["metadata"]["annotations"], "spec": ingress["spec"]}).to_string();
    set_annotation(service, REMOVED_INGRESS_ANNOTATION, if saved.len() <= MAX_BYTES { &saved } else { "" });
    if private_urls::is_private(ingress) {
        set_annotation(service, AUTH_ANNOTATION, AUTH_REQUIRED);
    }
}

/// The objects that give an app its URL again.
pub(crate) struct Restoration {
    service: Value,
    ingress: Value,
}

impl Restoration {
    /// Returns `None` if the app has its Ingress.
    pub(crate) async fn read(client: &Client, cluster: &Cluster, deployment: &Value) -> Result<Option<Self>, Error> {
        let app = text(&deployment["metadata"]["name"]);
        let ingresses = client.dynamic(Kind::Ingress.api_kind());
        if ingresses.get_summary(NAMESPACE, app).await?.is_some() {
            return Ok(None);
        }
        let settings = Settings {
            name: app.to_owned(),
            project: deployment["metadata"]["labels"][PROJECT_LABEL].as_str().map(str::to_owned),
            ..Settings::default()
        };
        let service = client.dynamic(Kind::Service.api_kind()).get(NAMESPACE, app).await?;
        let mut service = service.unwrap_or_else(|| objects::new_object(Kind::Service, app, &settings));
        objects::check_editable(Kind::Service, app, &service)?;
        let saved: Saved = serde_json::from_str(annotation(&service, REMOVED_INGRESS_ANNOTATION)).unwrap_or_default();
        let mut ingress = objects::new_object(Kind::Ingress, app, &settings);
        ingress["metadata"]["annotations"] = saved.annotations.unwrap_or_default().into();
        ingress["spec"] = saved.spec.into();
        if private_urls::is_private(&service) {
            set_annotation(&mut ingress, AUTH_ANNOTATION, AUTH_REQUIRED);
        }
        // Another app may have taken over a domain since.
        let others = ingresses.list(NAMESPACE, &ListOptions::labels(managed_selector())).await?;
        let taken: BTreeSet<&str> = others.iter().flat_map(hosts_of).collect();
        edit_list(&mut ingress["spec"], "rules", |rules| rules.retain(|rule| !taken.contains(text(&rule["host"]))));
        objects::add_url(&mut service, &mut ingress, &settings, cluster);
        if let Some(Address { host, .. }) = objects::address(cluster, app, &ingress)
            && taken.contains(host.as_str())
        {
            return Err(Error::Conflict(format!(
                "another app now has {host}, the URL of {app}; remove it there first"
            )));
        }
        Ok(Some(Self { service, ingress }))
    }

    pub(crate) fn describe(&self) -> String {
        let hosts: Vec<&str> = hosts_of(&self.ingress).collect();
        let access = if private_urls::is_private(&self.ingress) { "private URL" } else { "URL" };
        let place = if hosts.is_empty() { String::new() } else { format!(", at {:.512}", hosts.join(", ")) };
        format!("the app gets its {access} again{place}")
    }

    pub(crate) async fn write(&self, client: &Client) -> Result<(), ClientError> {
        // The Service keeps the description until the Ingress exists.
        client.dynamic(Kind::Ingress.api_kind()).create(NAMESPACE, &self.ingress).await?;
        let services = client.dynamic(Kind::Service.api_kind());
        if self.service["metadata"]["uid"].is_null() {
            return services.create(NAMESPACE, &self.service).await.map(drop);
        }
        let annotations = json!({REMOVED_INGRESS_ANNOTATION: null});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": {"ports": self.service["spec"]["ports"]}});
        services.patch(NAMESPACE, text(&self.service["metadata"]["name"]), &Patch::Merge(patch)).await.map(drop)
    }
}
