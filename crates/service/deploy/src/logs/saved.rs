//! Keeps the end of an app's log from before its cluster's sleep, in the ConfigMap `NAME-last-log`.

use super::{LogLine, LogQuery};
use crate::objects::{app_labels, is_managed, owner_reference};
use crate::{Error, NAMESPACE, text};
use controller_runtime::{ApiKind, Client, ClientError, ResourceClient};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};

const MAX_BYTES: usize = 16 << 10;

/// Saves the last lines of the app `name`. A ConfigMap of another origin stays as it is.
pub(crate) async fn save(client: &Client, name: &str) -> Result<(), Error> {
    let deployment = super::read_deployment(client, name).await?;
    let query = LogQuery::default();
    let present = query.read_pods(client, &deployment).await?;
    let lines = query.add_saved(client, name, present).await?.lines;
    let mut bytes = 0;
    let fits = |line: &&LogLine| {
        bytes += json!(line).to_string().len();
        bytes <= MAX_BYTES
    };
    let count = lines.iter().rev().take_while(fits).count();
    let data = json!({"lines": json!(lines[lines.len() - count..]).to_string()});
    let api = config_maps(client);
    let object_name = object_name(name);
    match api.get(NAMESPACE, &object_name).await? {
        Some(mut existing) if is_managed(&existing) && existing["data"] != data => {
            existing["data"] = data;
            api.update(NAMESPACE, &object_name, &existing).await?;
        }
        None if count > 0 => {
            let metadata = json!({"name": object_name, "labels": app_labels(name), "ownerReferences": [owner_reference(&deployment)]});
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            api.create(NAMESPACE, &object).await?;
        }
        _ => {}
    }
    Ok(())
}

/// Returns the saved lines, oldest first.
pub(super) async fn read(client: &Client, name: &str) -> Result<Vec<LogLine>, ClientError> {
    let object = config_maps(client).get(NAMESPACE, &object_name(name)).await?.filter(is_managed).unwrap_or_default();
    Ok(serde_json::from_str(text(&object["data"]["lines"])).unwrap_or_default())
}

fn config_maps(client: &Client) -> ResourceClient<'_, Value> {
    client.dynamic(ApiKind::of::<ConfigMap>())
}

fn object_name(app: &str) -> String {
    format!("{app}-last-log")
}
