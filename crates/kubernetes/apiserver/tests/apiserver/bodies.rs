//! Request bodies that are not JSON.

use crate::support::{send_with, start};
use apimachinery::protobuf;
use bytes::Bytes;
use serde_json::json;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const YAML: (&str, &str) = ("content-type", "application/yaml");

#[tokio::test]
async fn protobuf_is_accepted_and_returned() {
    let env = start().await;
    let admin = env.admin("root").await;
    // A protobuf envelope that contains a ConfigMap named `m` with `k: v` and an empty generateName.
    let config_map =
        b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x0f\x0a\x05\x0a\x01m\x12\x00\x12\x06\x0a\x01k\x12\x01v";
    let headers = [
        ("content-type", "application/vnd.kubernetes.protobuf"),
        ("accept", "application/vnd.kubernetes.protobuf,application/json"),
    ];
    let path = "/api/v1/namespaces/default/configmaps";
    let created = send_with(&admin, "POST", path, &headers, Bytes::from_static(config_map)).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let object = protobuf::decode(&created.bytes).unwrap();
    assert_eq!((&object["metadata"]["name"], &object["data"]), (&json!("m"), &json!({"k": "v"})));
    assert_eq!(created.headers["content-type"], protobuf::MEDIA_TYPE);
    let malformed = send_with(&admin, "POST", path, &headers, Bytes::from_static(&config_map[..20])).await;
    assert_eq!(malformed.status, 400, "{}", malformed.text());
    // Errors from every layer use the requested encoding, unless protobuf was requested only for metadata.
    let partial = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
    for (client, accept, media_type, code) in [
        (&admin, protobuf::MEDIA_TYPE, protobuf::MEDIA_TYPE, 404),
        (&env.with_token("invalid"), protobuf::MEDIA_TYPE, protobuf::MEDIA_TYPE, 401),
        (&admin, partial, "application/json", 404),
        (&admin, "application/yaml", "application/yaml", 404),
    ] {
        let error = send_with(client, "GET", &format!("{path}/none"), &[("accept", accept)], Bytes::new()).await;
        assert_eq!((error.status, error.headers["content-type"].to_str().unwrap()), (code, media_type));
        if media_type == protobuf::MEDIA_TYPE {
            assert_eq!(protobuf::decode(&error.bytes).unwrap()["code"], code);
        }
    }
    let unknown = Bytes::from_static(b"k8s\0\x0a\x08\x0a\x02v1\x12\x02No\x12\x00");
    assert_eq!(send_with(&admin, "POST", path, &headers, unknown).await.status, 415);
}

#[tokio::test]
async fn yaml_is_accepted_wherever_json_is() {
    let env = start().await;
    let admin = env.admin("root").await;
    let config_map = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: x\ndata:\n  k: v\n";
    let created = send_with(&admin, "POST", CONFIG_MAPS, &[YAML], config_map.into()).await;
    assert_eq!((created.status, &created.json()["data"]), (201, &json!({"k": "v"})));
    let review = "spec:\n  resourceAttributes: {verb: get, resource: pods, namespace: default}\n";
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response = send_with(&admin, "POST", path, &[YAML], review.into()).await;
    assert_eq!((response.status, &response.json()["status"]["allowed"]), (201, &json!(true)));
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let response = send_with(&admin, "POST", path, &[YAML], "spec: {expirationSeconds: 600.0}\n".into()).await;
    assert_eq!(response.status, 201, "{}", response.text());
    assert!(response.json()["status"]["token"].is_string());
}

#[tokio::test]
async fn deprecated_kind_returns_a_warning() {
    let env = start().await;
    let admin = env.admin("root").await;
    let deprecation = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    for (resource, warning) in [("endpoints", Some(deprecation)), ("services", None)] {
        let path = format!("/api/v1/namespaces/default/{resource}");
        let response = send_with(&admin, "GET", &path, &[], Bytes::new()).await;
        let actual = response.headers.get("warning").map(|value| value.to_str().unwrap().to_owned());
        assert_eq!((response.status, actual), (200, warning.map(|warning| format!("299 - \"{warning}\""))));
    }
}

#[tokio::test]
async fn invalid_yaml_is_reported() {
    let env = start().await;
    let admin = env.admin("root").await;
    let deeply_nested = format!("metadata: {}", "[".repeat(100_000));
    for malformed in ["a: [", "a: *x", "a: b: c", deeply_nested.as_str()] {
        let response = send_with(&admin, "POST", CONFIG_MAPS, &[YAML], malformed.to_owned().into()).await;
        assert_eq!((response.status, response.json()["reason"].as_str()), (400, Some("BadRequest")));
        let message = response.json()["message"].as_str().unwrap().to_owned();
        assert!(message.starts_with("error converting YAML to JSON: yaml: line "), "{message}");
    }
    let duplicate = "metadata:\n  name: w\ndata:\n  k: v\n  k: w\n";
    let strict =
        send_with(&admin, "POST", &format!("{CONFIG_MAPS}?fieldValidation=Strict"), &[YAML], duplicate.into()).await;
    assert_eq!(strict.status, 400);
    assert!(strict.text().contains("duplicate field \\\"data.k\\\""), "{}", strict.text());
    let warned = send_with(&admin, "POST", CONFIG_MAPS, &[YAML], duplicate.into()).await;
    assert_eq!(warned.status, 201);
    assert!(warned.headers["warning"].to_str().unwrap().contains("duplicate field"));
    // Server-side apply also detects duplicate fields.
    let duplicate = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: z}\ndata:\n  k: v\n  k: w\n";
    let path = format!("{CONFIG_MAPS}/z?fieldManager=m&fieldValidation=Strict");
    let apply = [("content-type", "application/apply-patch+yaml")];
    let strict = send_with(&admin, "PATCH", &path, &apply, duplicate.into()).await;
    assert_eq!(strict.status, 400);
    let expected = "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  \
                    line 6: key \"k\" already set in map";
    assert_eq!(strict.json()["message"], expected);
}
