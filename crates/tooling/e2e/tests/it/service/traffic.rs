//! Continuous API writes, watches and Ingress requests from keep-alive clients, over HTTP/1.1 and HTTP/2.

use super::client::{Client, Target};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::Site;
use e2e::service::Load;
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use http::{Method, Version};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

const VERSIONS: [Version; 2] = [Version::HTTP_11, Version::HTTP_2];
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Installs a page that takes longer than a restart may pause, so that one of its requests is always in flight.
const INSTALL_SLOW_PAGE: &str = r"mkdir -p /www/cgi-bin; cd /www/cgi-bin
printf '#!/bin/sh\nsleep 2; echo Content-Type: text/plain; echo; echo slow\n' > slow; chmod +x slow";

/// The names of ConfigMaps.
type Names = Arc<Mutex<Vec<String>>>;

pub(crate) struct Traffic {
    api: Target,
    requests: Load,
    watches: Load,
    acknowledged: Names,
    /// For each watcher, in the order of arrival.
    watched: Vec<Names>,
}

impl Traffic {
    /// Starts a writer and a watcher for each protocol.
    pub(crate) fn start(api: Target) -> Result<Self> {
        let (mut requests, mut watches, mut watched) = (Load::default(), Load::default(), Vec::new());
        let (acknowledged, start) = (Names::default(), string(&list(&api)?["metadata"]["resourceVersion"])?);
        for (index, version) in VERSIONS.into_iter().enumerate() {
            let (mut client, names, mut count) = (api.client(version), acknowledged.clone(), 0);
            requests.add(format!("the API over {version:?}"), move || {
                count += 1;
                let name = format!("write-{index}-{count}");
                let object = json!({"metadata": {"name": name, "labels": {"load": ""}}});
                client.send(Method::POST, CONFIG_MAPS, &object.to_string())?;
                names.lock().push(name);
                Ok(())
            });
            let (mut client, names, mut after) = (api.client(version), Names::default(), start.clone());
            watched.push(names.clone());
            watches.add(format!("the watch over {version:?}"), move || watch(&mut client, &mut after, &names));
        }
        Ok(Self { api, requests, watches, acknowledged, watched })
    }

    /// Adds clients that expect `text` in the response to `path`.
    pub(crate) fn add_page(&mut self, name: &str, target: &Target, versions: &[Version], page: (&str, &str)) {
        for version in versions {
            let (mut client, path, text) = (target.client(*version), page.0.to_owned(), page.1.to_owned());
            self.requests.add(format!("{name} over {version:?}"), move || {
                let body = client.get(&path)?;
                ensure!(body.contains(&text), "{path}: expected {text:?}, got {body:?}");
                Ok(())
            });
        }
    }

    /// Adds fast and slow requests to the application of `site.yaml`.
    pub(crate) fn add_ingress(&mut self, kubectl: &Kubectl, ingress: &Site) -> Result<()> {
        kubectl.run_ok(&["exec", "deployment/site", "--", "sh", "-c", INSTALL_SLOW_PAGE])?;
        ingress.wait_for("/cgi-bin/slow", 200, "slow")?;
        self.add_page("the Ingress", &Target::plain(ingress), &VERSIONS, ("/", "version 1"));
        self.add_page("the Ingress's slow page", &Target::plain(ingress), &VERSIONS, ("/cgi-bin/slow", "slow"));
        Ok(())
    }

    /// Waits for another success of every client, and checks that none has had an error or an unsuccessful status.
    pub(crate) fn expect_no_errors(&self) -> Result<()> {
        self.requests.expect_no_errors()?;
        self.watches.expect_no_errors()
    }

    /// Prints the errors and pauses of each client. Checks that every acknowledged write is stored, and that each
    /// watcher has seen every stored one, once and in order.
    pub(crate) fn finish(self) -> Result<()> {
        self.requests.finish()?;
        let mut stored = Vec::new();
        // A writer may still be sending its last request, so list again until all agree.
        let agreement = until("the watchers to see exactly the stored objects", WAIT_TIMEOUT, || {
            let mut items: Vec<Value> = serde_json::from_value(list(&self.api)?["items"].take())?;
            items.sort_by_key(|item| item["metadata"]["resourceVersion"].as_str().map(|text| text.parse::<u64>().ok()));
            stored = items.iter().map(|item| string(&item["metadata"]["name"])).collect::<Result<_>>()?;
            Ok(self.watched.iter().all(|watched| *watched.lock() == stored))
        });
        agreement.with_context(|| format!("stored: {stored:?}\nwatched: {:?}", self.watched))?;
        let lost: Vec<_> = self.acknowledged.lock().iter().filter(|name| !stored.contains(name)).cloned().collect();
        ensure!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
        self.watches.finish()
    }
}

fn list(api: &Target) -> Result<Value> {
    Ok(serde_json::from_str(&api.client(Version::HTTP_2).get(&format!("{CONFIG_MAPS}?labelSelector=load"))?)?)
}

/// Runs one watch until the server ends it. It never lists again, so a gap would remain.
fn watch(client: &mut Client, after: &mut String, names: &Names) -> Result<()> {
    let path = format!("{CONFIG_MAPS}?labelSelector=load&watch=true&timeoutSeconds=2&resourceVersion={after}");
    for line in client.get(&path)?.lines() {
        let event: Value = serde_json::from_str(line).with_context(|| format!("an incomplete event: {line}"))?;
        ensure!(event["type"] == "ADDED", "an unexpected event: {event}");
        names.lock().push(string(&event["object"]["metadata"]["name"])?);
        *after = string(&event["object"]["metadata"]["resourceVersion"])?;
    }
    Ok(())
}
