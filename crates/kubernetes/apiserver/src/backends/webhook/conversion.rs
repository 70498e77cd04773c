//! CRD conversion webhooks (`ConversionReview`).

use super::{Client, wake};
use crate::backends::Dialer;
use crate::storage::conversion::{ConversionWebhook, ConversionWebhookFactory};
use crate::storage::tenancy::ASLEEP_MESSAGE;
use crate::storage::{LogicalClusterRecord, Reader};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The same timeout as in kube-apiserver.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct ConversionClient {
    client: Client,
    dialer: Arc<Dialer>,
}

/// Returns a factory of clients that connect through `dialer`.
pub(crate) fn factory(dialer: Arc<Dialer>) -> ConversionWebhookFactory {
    Box::new(move |config| Box::new(ConversionClient { client: Client::new(config), dialer: Arc::clone(&dialer) }))
}

impl ConversionClient {
    /// Posts a review, after waking the cluster if the webhook runs in it.
    async fn call(
        &self,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        review: Value,
    ) -> Result<Value, String> {
        let post = |review: Value| self.client.call(&self.dialer, reader, cluster_record, review, TIMEOUT);
        if !self.client.is_service() {
            return post(review).await;
        }
        let cluster = &cluster_record.name;
        let result = match wake::for_conversion(&self.dialer, cluster).await {
            Some(_awake) => wake::retry_after_wake(|| post(review.clone())).await,
            None => post(review).await,
        };
        match result {
            Err(_) if self.dialer.is_asleep(cluster) => Err(ASLEEP_MESSAGE.to_owned()),
            result => result,
        }
    }
}

#[async_trait]
impl ConversionWebhook for ConversionClient {
    async fn convert(
        &self,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        target_version: &str,
        objects: &mut [&mut Value],
    ) -> Result<(), ApiError> {
        let Some(first) = objects.first() else { return Ok(()) };
        let error_prefix = format!(
            "conversion webhook for {}, Kind={}",
            string_field(first, "apiVersion"),
            string_field(first, "kind")
        );
        let uid = uuid::Uuid::new_v4().to_string();
        let request = json!({"uid": uid, "desiredAPIVersion": target_version, "objects": objects});
        let review = json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "request": request});
        let response = self.call(reader, cluster_record, review).await;
        let result = response
            .and_then(|review| parse_response(&uid, review))
            .map_err(|error| format!("failed: {error}"))
            .and_then(|converted| replace_objects(target_version, objects, converted));
        // kube-apiserver reports conversion failures as 500 with an empty reason.
        result.map_err(|error| ApiError::new(500, "", format!("{error_prefix} {error}")))
    }
}

/// Validates a `ConversionReview` response and returns its `convertedObjects`.
fn parse_response(uid: &str, mut review: Value) -> Result<Vec<Value>, String> {
    let (api_version, kind) = (string_field(&review, "apiVersion"), string_field(&review, "kind"));
    if (api_version, kind) != ("apiextensions.k8s.io/v1", "ConversionReview") {
        let expected_type = "apiextensions.k8s.io/v1, Kind=ConversionReview";
        return Err(format!("expected webhook response of {expected_type}, got {api_version}, Kind={kind}"));
    }
    let response = &mut review["response"];
    if !response.is_object() {
        return Err("no response provided".into());
    }
    let response_uid = string_field(response, "uid");
    if response_uid != uid {
        return Err(format!("expected response.uid={uid:?}, got {response_uid:?}"));
    }
    let (status, message) = (string_field(&response["result"], "status"), string_field(&response["result"], "message"));
    match (status, message) {
        ("Success", _) => {}
        (status, "") => return Err(format!("response.result.status was '{status}', not 'Success'")),
        (_, message) => return Err(message.to_owned()),
    }
    match response["convertedObjects"].take() {
        Value::Array(objects) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// Validates the converted objects and replaces the originals with them.
fn replace_objects(target_version: &str, objects: &mut [&mut Value], converted: Vec<Value>) -> Result<(), String> {
    if converted.len() != objects.len() {
        return Err(format!("returned {} objects, expected {}", converted.len(), objects.len()));
    }
    for (index, (object, mut converted)) in objects.iter_mut().zip(converted).enumerate() {
        let invalid = |message: String| format!("returned invalid converted object at index {index}: {message}");
        let version = string_field(&converted, "apiVersion");
        if version != target_version {
            return Err(invalid(format!("invalid groupVersion (expected {target_version}, received {version})")));
        }
        restore_metadata(object, &mut converted).map_err(invalid)?;
        **object = converted;
    }
    Ok(())
}

/// Restores all metadata except labels and annotations, which a conversion may change.
fn restore_metadata(original: &Value, converted: &mut Value) -> Result<(), String> {
    let require_same = |field_name: &str, original: &str, converted: &str| {
        if original == converted {
            Ok(())
        } else {
            Err(format!("must have the same {field_name}: {original} != {converted}"))
        }
    };
    require_same("kind", string_field(original, "kind"), string_field(converted, "kind"))?;
    if !converted["metadata"].is_object() {
        return Err("metadata must be an object".into());
    }
    for (field, label) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        require_same(label, string_field(&original["metadata"], field), string_field(&converted["metadata"], field))?;
    }
    let mut metadata = original["metadata"].clone();
    if let Some(fields) = metadata.as_object_mut() {
        for field in ["labels", "annotations"] {
            match converted["metadata"].get(field).filter(|value| !value.is_null()) {
                Some(value) if !is_string_map(value) => return Err(format!("metadata.{field} must map text to text")),
                Some(value) => drop(fields.insert(field.to_owned(), value.clone())),
                None => drop(fields.remove(field)),
            }
        }
    }
    converted["metadata"] = metadata;
    Ok(())
}

fn is_string_map(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.values().all(Value::is_string))
}

fn string_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {

    use super::*;

    fn object(version: &str, metadata: Value) -> Value {
        json!({"apiVersion": version, "kind": "Shirt", "metadata": metadata})
    }

    #[test]
    fn responses_are_validated() {
        let review = |response: Value| json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response});
        let success = json!({"status": "Success"});
        for (response_review, expected) in [
            (review(json!({"uid": "u", "result": success, "convertedObjects": [1]})), Ok(vec![json!(1)])),
            (review(json!({"uid": "v", "result": success})), Err("expected response.uid=\"u\", got \"v\"")),
            (review(json!({"uid": "u", "result": {"status": "Failure", "message": "oh"}})), Err("oh")),
            (review(json!({"uid": "u"})), Err("response.result.status was '', not 'Success'")),
            (review(Value::Null), Err("no response provided")),
            (
                json!({"response": {}}),
                Err("expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got , Kind="),
            ),
        ] {
            assert_eq!(parse_response("u", response_review), expected.map_err(str::to_owned));
        }
    }

    #[test]
    fn only_labels_and_annotations_can_change() {
        let mut first = object("e/v1", json!({"name": "a", "uid": "1", "labels": {"a": "b"}, "generation": 3}));
        let original = first.clone();
        let mut replace_with = |converted: Vec<Value>| replace_objects("e/v2", &mut [&mut first], converted);
        assert_eq!(replace_with(Vec::new()).unwrap_err(), "returned 0 objects, expected 1");
        let invalid = "returned invalid converted object at index 0: ";
        for (version, metadata, message) in [
            ("e/v1", json!({"name": "a", "uid": "1"}), "invalid groupVersion (expected e/v2, received e/v1)"),
            ("e/v2", json!({"name": "b", "uid": "1"}), "must have the same name: a != b"),
            ("e/v2", json!({"name": "a"}), "must have the same UID: 1 != "),
            ("e/v2", json!({"name": "a", "uid": "1", "labels": {"a": 1}}), "metadata.labels must map text to text"),
        ] {
            assert_eq!(replace_with(vec![object(version, metadata)]).unwrap_err(), format!("{invalid}{message}"));
        }
        replace_with(vec![object("e/v2", json!({"name": "a", "uid": "1", "labels": {"c": "d"}, "generation": 9}))])
            .unwrap();
        assert_ne!(original, first);
        assert_eq!(first, object("e/v2", json!({"name": "a", "uid": "1", "labels": {"c": "d"}, "generation": 3})));
    }
}
