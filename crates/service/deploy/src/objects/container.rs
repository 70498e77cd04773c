//! Applies the settings of a run to the app's container.

use super::{DEFAULT_MEMORY, edit_list, escape, network, remove, secret_name, upsert};
use crate::{Error, Settings, text};
use serde_json::{Value, json};

pub(super) fn edit_container(
    container: &mut Value,
    settings: &Settings,
    had_url: bool,
    has_url: bool,
    last_port: Option<u64>,
) -> Result<(), Error> {
    if settings.image.is_empty() && container["image"].is_null() {
        return Err(Error::Invalid(format!("the app {} does not exist yet, so it needs an image", settings.name)));
    }
    if !settings.image.is_empty() && container["image"] != settings.image.as_str() {
        container["image"] = settings.image.as_str().into();
        // The server's default depends on the tag.
        remove(container, "imagePullPolicy");
    }
    if let Some(command) = &settings.command {
        remove(container, "args");
        edit_list(container, "command", |words| *words = command.iter().map(|word| escape(word).into()).collect());
    }
    if settings.resets_memory {
        container["resources"]["requests"]["memory"] = DEFAULT_MEMORY.into();
        if let Some(limits) = container.pointer_mut("/resources/limits") {
            remove(limits, "memory");
        }
    }
    if let Some(memory_mib) = settings.memory_mib {
        for bound in ["requests", "limits"] {
            container["resources"][bound]["memory"] = format!("{memory_mib}Mi").into();
        }
    }
    if let Some(cpu_millis) = settings.cpu_millis {
        container["resources"]["requests"]["cpu"] = format!("{cpu_millis}m").into();
    }
    network::edit_container(container, settings, had_url, has_url, last_port)?;
    edit_list(container, "env", |variables| {
        variables.retain(|variable| !settings.is_unset(text(&variable["name"])));
        for (name, value) in &settings.env {
            upsert(variables, "name", json!({"name": name, "value": escape(value)}));
        }
        for name in settings.secrets.keys() {
            let source = json!({"secretKeyRef": {"name": secret_name(settings), "key": name, "optional": true}});
            upsert(variables, "name", json!({"name": name, "valueFrom": source}));
        }
    });
    Ok(())
}

/// Undoes [`escape`].
pub(crate) fn unescape(value: &Value) -> String {
    text(value).replace("$$", "$")
}
