//! Webhooks that make custom resources those of another version: `ConversionReview`.

use super::Client;
use crate::registry::{LogicalClusterRecord, Registry};
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::time::Duration;

/// What is waited for a conversion, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Makes objects those of the version `wanted`.
///
/// # Errors
/// 500 with what went wrong: without the conversion, nobody knows what the object says.
pub(crate) async fn convert(
    client: &Client,
    registry: &Registry,
    record: &LogicalClusterRecord,
    wanted: &str,
    objects: &mut [&mut Value],
) -> Result<(), ApiError> {
    let Some(first) = objects.first() else { return Ok(()) };
    let failed = format!("conversion webhook for {}, Kind={}", text(first, "apiVersion"), text(first, "kind"));
    let uid = uuid::Uuid::new_v4().to_string();
    let request = json!({"uid": uid, "desiredAPIVersion": wanted, "objects": objects});
    let review = json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "request": request});
    let answer = client.call(registry, record, review, TIMEOUT).await;
    let result = answer
        .and_then(|answer| converted(&uid, answer))
        .map_err(|why| format!("failed: {why}"))
        .and_then(|made| take(wanted, objects, made));
    // Upstream's failures of a conversion have no reason.
    result.map_err(|why| ApiError::new(500, "", format!("{failed} {why}")))
}

/// The objects of an answer.
fn converted(uid: &str, mut answer: Value) -> Result<Vec<Value>, String> {
    let (api_version, kind) = (text(&answer, "apiVersion"), text(&answer, "kind"));
    if (api_version, kind) != ("apiextensions.k8s.io/v1", "ConversionReview") {
        let wanted = "apiextensions.k8s.io/v1, Kind=ConversionReview";
        return Err(format!("expected webhook response of {wanted}, got {api_version}, Kind={kind}"));
    }
    let response = &mut answer["response"];
    if !response.is_object() {
        return Err("no response provided".into());
    }
    let got = text(response, "uid");
    if got != uid {
        return Err(format!("expected response.uid={uid:?}, got {got:?}"));
    }
    let (status, message) = (text(&response["result"], "status"), text(&response["result"], "message"));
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

/// Puts what was made in the place of what it was made of.
fn take(wanted: &str, objects: &mut [&mut Value], made: Vec<Value>) -> Result<(), String> {
    if made.len() != objects.len() {
        return Err(format!("returned {} objects, expected {}", made.len(), objects.len()));
    }
    for (index, (object, mut made)) in objects.iter_mut().zip(made).enumerate() {
        let invalid = |why: String| format!("returned invalid converted object at index {index}: {why}");
        let version = text(&made, "apiVersion");
        if version != wanted {
            return Err(invalid(format!("invalid groupVersion (expected {wanted}, received {version})")));
        }
        keep_identity(object, &mut made).map_err(invalid)?;
        **object = made;
    }
    Ok(())
}

/// A conversion changes labels and annotations, and nothing else of metadata.
fn keep_identity(before: &Value, made: &mut Value) -> Result<(), String> {
    let same = |what: &str, before: &str, made: &str| {
        if before == made { Ok(()) } else { Err(format!("must have the same {what}: {before} != {made}")) }
    };
    same("kind", text(before, "kind"), text(made, "kind"))?;
    if !made["metadata"].is_object() {
        return Err("metadata must be an object".into());
    }
    for (field, called) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        same(called, text(&before["metadata"], field), text(&made["metadata"], field))?;
    }
    let mut metadata = before["metadata"].clone();
    if let Some(fields) = metadata.as_object_mut() {
        for field in ["labels", "annotations"] {
            match made["metadata"].get(field).filter(|value| !value.is_null()) {
                Some(value) if !is_text_map(value) => return Err(format!("metadata.{field} must map text to text")),
                Some(value) => drop(fields.insert(field.to_owned(), value.clone())),
                None => drop(fields.remove(field)),
            }
        }
    }
    made["metadata"] = metadata;
    Ok(())
}

fn is_text_map(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.values().all(Value::is_string))
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    //! What an answer may say.

    use super::*;

    fn object(version: &str, metadata: Value) -> Value {
        json!({"apiVersion": version, "kind": "Shirt", "metadata": metadata})
    }

    #[test]
    fn answers_are_looked_at() {
        let answer = |response: Value| json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response});
        let success = json!({"status": "Success"});
        for (given, expected) in [
            (answer(json!({"uid": "u", "result": success, "convertedObjects": [1]})), Ok(vec![json!(1)])),
            (answer(json!({"uid": "v", "result": success})), Err("expected response.uid=\"u\", got \"v\"")),
            (answer(json!({"uid": "u", "result": {"status": "Failure", "message": "oh"}})), Err("oh")),
            (answer(json!({"uid": "u"})), Err("response.result.status was '', not 'Success'")),
            (answer(Value::Null), Err("no response provided")),
            (
                json!({"response": {}}),
                Err("expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got , Kind="),
            ),
        ] {
            assert_eq!(converted("u", given), expected.map_err(str::to_owned));
        }
    }

    #[test]
    fn metadata_stays() {
        let mut first = object("e/v1", json!({"name": "a", "uid": "1", "labels": {"a": "b"}, "generation": 3}));
        let before = first.clone();
        let mut with = |made: Vec<Value>| take("e/v2", &mut [&mut first], made);
        assert_eq!(with(Vec::new()).unwrap_err(), "returned 0 objects, expected 1");
        let invalid = "returned invalid converted object at index 0: ";
        for (version, metadata, why) in [
            ("e/v1", json!({"name": "a", "uid": "1"}), "invalid groupVersion (expected e/v2, received e/v1)"),
            ("e/v2", json!({"name": "b", "uid": "1"}), "must have the same name: a != b"),
            ("e/v2", json!({"name": "a"}), "must have the same UID: 1 != "),
            ("e/v2", json!({"name": "a", "uid": "1", "labels": {"a": 1}}), "metadata.labels must map text to text"),
        ] {
            assert_eq!(with(vec![object(version, metadata)]).unwrap_err(), format!("{invalid}{why}"));
        }
        with(vec![object("e/v2", json!({"name": "a", "uid": "1", "labels": {"c": "d"}, "generation": 9}))]).unwrap();
        assert_ne!(before, first);
        assert_eq!(first, object("e/v2", json!({"name": "a", "uid": "1", "labels": {"c": "d"}, "generation": 3})));
    }
}
