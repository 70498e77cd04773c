//! An app's port, its readiness probe and its Service.
//!
//! Only a release with a URL has a port named `http`, so an Ingress never reaches the Pods of another one.

use super::{PORT_NAME, annotation, edit_list, find_container, remove, set_annotation, upsert};
use crate::image_defaults::is_database_port;
use crate::{Error, HealthCheck, Settings, elements, text};
use node_api::apps::ALL_PORTS_ANNOTATION;
use serde_json::{Value, json};

/// Marks the Pod template of an app without a URL.
pub(super) const NO_URL_ANNOTATION: &str = "socialweb.computer/no-url";
/// On a Pod template without a port, the last port that the app has had. A later URL uses it again.
const FORMER_PORT_ANNOTATION: &str = "socialweb.computer/former-port";
const INTERNAL_PORT_NAME: &str = "main";
const PORT_VARIABLE: &str = "PORT";
const APP_INGRESS_PORT: u64 = 80;
/// The Ingress of a project's service uses this port of the Service, so that port 80 stays that of the Pod.
const PROJECT_INGRESS_PORT: u64 = 65_534;
/// A Service must list a port.
const PLACEHOLDER_PORT: u64 = 65_535;
const DEFAULT_CHECK_SECONDS: u32 = 30;
const DEFAULT_CHECK_RETRIES: u32 = 3;

/// Whether the release of a Pod template or a Pod has a URL.
pub(crate) fn has_url(template: &Value) -> bool {
    annotation(template, NO_URL_ANNOTATION) != "true"
}

/// Whether the next release has a URL. `template` is that of the release before it.
pub(super) fn wants_url(settings: &Settings, template: &Value) -> Result<bool, Error> {
    let has_host = !settings.domains.is_empty() || settings.short_name.as_ref().is_some_and(|label| !label.is_empty());
    let is_new = find_container(&template["spec"]["containers"])["image"].is_null();
    let is_database = match settings.port {
        Some(port) => u16::try_from(port).is_ok_and(is_database_port),
        None => settings.image_defaults.iter().flat_map(|image| &image.ports).any(|port| is_database_port(*port)),
    };
    let default = if is_new { has_host || settings.health_path.is_some() || !is_database } else { has_url(template) };
    let wants_url = settings.has_url.unwrap_or(default);
    if has_host && !wants_url {
        let name = &settings.name;
        return Err(Error::Invalid(format!("{name} has no URL; give it one, or omit its domains and its short name")));
    }
    Ok(wants_url)
}

pub(crate) fn http_port(container: &Value) -> Option<u64> {
    named_port(container, PORT_NAME)
}

/// The port of an app with or without a URL.
pub(crate) fn main_port(container: &Value) -> Option<u64> {
    http_port(container).or_else(|| named_port(container, INTERNAL_PORT_NAME))
}

fn named_port(container: &Value, name: &str) -> Option<u64> {
    elements(&container["ports"]).iter().find(|port| port["name"] == name)?["containerPort"].as_u64()
}

/// The port of a Pod template, or else the one that the app had before it lost its URL.
pub(super) fn last_port(template: &Value) -> Option<u64> {
    let port = main_port(find_container(&template["spec"]["containers"]));
    port.or_else(|| annotation(template, FORMER_PORT_ANNOTATION).parse().ok())
}

/// Records the [`last_port`] of the release before `template`, if `template` has no port.
pub(super) fn record_former_port(template: &mut Value, last_port: Option<u64>) {
    let has_port = main_port(find_container(&template["spec"]["containers"])).is_some();
    let former_port = if has_port { None } else { last_port };
    set_annotation(template, FORMER_PORT_ANNOTATION, &former_port.map(|port| port.to_string()).unwrap_or_default());
}

/// Sets the port and the readiness probe. `had_url` is true for a new app.
pub(super) fn edit_container(
    container: &mut Value,
    settings: &Settings,
    had_url: bool,
    has_url: bool,
    last_port: Option<u64>,
) -> Result<(), Error> {
    let old_port = main_port(container);
    let port = select_port(container, settings, had_url, has_url, last_port)?;
    let name = if has_url { PORT_NAME } else { INTERNAL_PORT_NAME };
    if port != old_port || had_url != has_url {
        edit_list(container, "ports", |ports| {
            ports.retain(|port| port["name"] != PORT_NAME && port["name"] != INTERNAL_PORT_NAME);
            ports.extend(port.map(|port| json!({"name": name, "containerPort": port})));
        });
    }
    // The variable follows the port, unless the user has changed or removed it.
    if let Some(port) = port
        && settings.service.is_none()
    {
        edit_list(container, "env", |variables| {
            let variable = |port: u64| json!({"name": PORT_VARIABLE, "value": port.to_string()});
            if last_port.is_none_or(|last_port| variables.contains(&variable(last_port))) {
                upsert(variables, "name", variable(port));
            }
        });
    }
    let has_new_check = settings.health_path.is_some() || settings.health_check.is_some();
    let has_other_target = had_url != has_url || port.is_some() != old_port.is_some();
    let old_probe = &container["readinessProbe"];
    if !has_new_check && (!has_other_target || old_probe["exec"].is_object()) {
        return Ok(());
    }
    let path = if has_new_check {
        settings.health_path.as_deref().unwrap_or_default()
    } else {
        text(&old_probe["httpGet"]["path"])
    };
    let check = settings.health_check.as_ref().filter(|check| !check.command.is_empty());
    container["readinessProbe"] = match (port, check) {
        (None, _) if !path.is_empty() => {
            return Err(Error::Invalid(format!("the health path of {} needs a port; name one", settings.name)));
        }
        _ if !path.is_empty() => {
            json!({"httpGet": {"port": name, "path": path}, "periodSeconds": 1, "timeoutSeconds": 5})
        }
        (_, Some(check)) => command_probe(check),
        (Some(_), None) => json!({"tcpSocket": {"port": name}, "periodSeconds": 1}),
        (None, None) => {
            remove(container, "readinessProbe");
            return Ok(());
        }
    };
    Ok(())
}

fn select_port(
    container: &Value,
    settings: &Settings,
    had_url: bool,
    has_url: bool,
    last_port: Option<u64>,
) -> Result<Option<u64>, Error> {
    if settings.port.is_some() || settings.service.is_some() {
        return Ok(settings.port.map(u64::from));
    }
    let old_port = main_port(container);
    let mut image = settings.image_defaults.clone().unwrap_or_default();
    if has_url {
        return if last_port.is_some() { Ok(last_port) } else { Ok(Some(image.only_port()?.into())) };
    }
    if !had_url || container["readinessProbe"]["httpGet"].is_object() {
        return Ok(old_port);
    }
    if let Some(port) = old_port.and_then(|port| u16::try_from(port).ok()) {
        image.ports = vec![port];
    }
    let command: Vec<&str> = elements(&container["command"]).iter().map(text).collect();
    Ok(image.port_of(&command).map(u64::from))
}

fn command_probe(check: &HealthCheck) -> Value {
    let bounded = |number: Option<u32>, default: u32| number.unwrap_or(default).clamp(1, crate::MAX_TIMEOUT_SECONDS);
    json!({
        "exec": {"command": check.command},
        "periodSeconds": bounded(check.interval_seconds, DEFAULT_CHECK_SECONDS),
        "timeoutSeconds": bounded(check.timeout_seconds, DEFAULT_CHECK_SECONDS),
        "failureThreshold": bounded(check.retries, DEFAULT_CHECK_RETRIES),
    })
}

/// Gives a Service the ports that the release of `template` needs, beside those of the release that still serves.
pub(super) fn edit_service(service: &mut Value, settings: &Settings, template: &Value) {
    let is_new = service["spec"]["ports"].is_null();
    let is_in_project = settings.service.is_some();
    if is_new || !has_url(template) {
        service["metadata"]["annotations"][ALL_PORTS_ANNOTATION] = "true".into();
    }
    if has_url(template) {
        add_ingress_port(service, is_in_project);
    }
    if is_in_project || !has_url(template) {
        edit_list(&mut service["spec"], "ports", |ports| list_main_port(ports, template));
    }
}

pub(super) fn add_ingress_port(service: &mut Value, is_in_project: bool) {
    edit_list(&mut service["spec"], "ports", |ports| {
        if ports.iter().all(|port| port["name"] == INTERNAL_PORT_NAME) {
            let number = if is_in_project { PROJECT_INGRESS_PORT } else { APP_INGRESS_PORT };
            ports.retain(|port| port["port"] != number);
            ports.push(json!({"name": PORT_NAME, "port": number, "targetPort": PORT_NAME}));
        }
    });
}

/// Removes the port that the Ingress has used.
pub(crate) fn remove_ingress_port(service: &mut Value, template: &Value) {
    edit_list(&mut service["spec"], "ports", |ports| {
        ports.retain(|port| port["name"] != PORT_NAME);
        list_main_port(ports, template);
    });
}

/// `kubectl port-forward` reaches only the listed ports.
fn list_main_port(ports: &mut Vec<Value>, template: &Value) {
    let number = main_port(find_container(&template["spec"]["containers"])).unwrap_or(PLACEHOLDER_PORT);
    if !ports.iter().any(|port| port["port"] == number) {
        upsert(ports, "name", json!({"name": INTERNAL_PORT_NAME, "port": number, "targetPort": number}));
    }
}
