//! The variables that hold the addresses of a cluster's apps.
//!
//! An annotation of the Pod template has the *source* of each: `APP`, `APP/PATH` or `APP:host`. A run sets their values,
//! and the controller makes a release when one has changed, as in a fork.

use crate::hosts::Address;
use crate::objects::{self, CONTAINER, Kind, annotation, edit_list, escape, upsert};
use crate::{Error, NAMESPACE, Settings, check_name};
use api::Cluster;
use controller_runtime::{Client, ClientError};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const SOURCES_ANNOTATION: &str = "socialweb.computer/url-variables";
const MAX_VARIABLES: usize = 32;
const MAX_SOURCE_BYTES: usize = 1024;
const HOST_SUFFIX: &str = ":host";

/// URLs by the names of their apps.
pub(crate) type Urls = BTreeMap<String, String>;

/// Returns the app that a source names, and the rest of it.
pub(crate) fn split_source(source: &str) -> (&str, &str) {
    source.split_at(source.find(['/', ':']).unwrap_or(source.len()))
}

pub(crate) fn check_source(variable: &str, source: &str) -> Result<(), Error> {
    let (app, rest) = split_source(source);
    let is_printable = source.len() <= MAX_SOURCE_BYTES && source.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_printable || check_name(app).is_err() || (rest.starts_with(':') && rest != HOST_SUFFIX) {
        return Err(Error::Invalid(format!("the URL variable {variable} must name APP, APP/PATH or APP:host")));
    }
    Ok(())
}

fn sources(template: &Value) -> BTreeMap<String, String> {
    let all: BTreeMap<String, String> =
        serde_json::from_str(annotation(template, SOURCES_ANNOTATION)).unwrap_or_default();
    all.into_iter().filter(|(name, source)| check_source(name, source).is_ok()).take(MAX_VARIABLES).collect()
}

pub(crate) fn edit_sources(template: &mut Value, settings: &Settings) -> Result<(), Error> {
    let mut sources = if settings.service.is_some() { BTreeMap::new() } else { sources(template) };
    sources.retain(|name, _| {
        !settings.is_unset(name) && !settings.env.contains_key(name) && !settings.secrets.contains_key(name)
    });
    sources.extend(settings.url_variables.clone());
    if sources.len() > MAX_VARIABLES {
        return Err(Error::Invalid(format!("an app can have at most {MAX_VARIABLES} URL variables")));
    }
    let json = if sources.is_empty() { String::new() } else { json!(sources).to_string() };
    objects::set_annotation(template, SOURCES_ANNOTATION, &json);
    Ok(())
}

/// Reads the URLs that the variables of a template need. It omits an app that has none.
pub(crate) async fn read(client: &Client, cluster: &Cluster, template: &Value) -> Result<Urls, ClientError> {
    let apps: BTreeSet<String> = sources(template).values().map(|source| split_source(source).0.to_owned()).collect();
    let mut urls = Urls::new();
    for app in apps {
        if let Some(ingress) = client.dynamic(Kind::Ingress.api_kind()).get(NAMESPACE, &app).await?
            && let Some(address) = Address::of_app(cluster, &app, &ingress)
        {
            urls.insert(app, address.url);
        }
    }
    Ok(urls)
}

/// Sets the variables whose apps are in `urls`.
pub(crate) fn set_values(template: &mut Value, urls: &Urls) {
    let sources = sources(template);
    let containers = template.pointer_mut("/spec/containers").and_then(Value::as_array_mut);
    let Some(container) = containers.into_iter().flatten().find(|container| container["name"] == CONTAINER) else {
        return;
    };
    for (name, source) in &sources {
        let (app, rest) = split_source(source);
        let Some(url) = urls.get(app) else { continue };
        let value = if rest == HOST_SUFFIX {
            let authority = url.rsplit('/').next().unwrap_or_default();
            authority.split(':').next().unwrap_or_default().to_owned()
        } else {
            format!("{url}{rest}")
        };
        edit_list(container, "env", |variables| {
            upsert(variables, "name", json!({"name": name, "value": escape(&value)}))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_has_the_url_a_path_below_it_or_its_host() {
        let sources = json!({"A": "web", "B": "web/a:b", "C": "web:host", "D": "deleted"});
        let settings = serde_json::from_value(json!({"urlVariables": sources})).unwrap();
        let mut template = json!({"spec": {"containers": [{"name": CONTAINER}]}});
        edit_sources(&mut template, &settings).unwrap();
        set_values(&mut template, &[("web".to_owned(), "https://web.test:8443".to_owned())].into());
        let values: Vec<&Value> = crate::elements(&template["spec"]["containers"][0]["env"])
            .iter()
            .map(|variable| &variable["value"])
            .collect();
        assert_eq!(values, ["https://web.test:8443", "https://web.test:8443/a:b", "web.test"]);
        for invalid in ["", "web:80", "https://web", "web/a b"] {
            assert!(check_source("A", invalid).is_err(), "{invalid}");
        }
    }
}
