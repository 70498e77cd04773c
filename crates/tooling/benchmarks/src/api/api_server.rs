//! Runs the benchmark's operations against the API server, as ConfigMap requests over TLS.

use super::backend::{Backend, ObjectKey};
use crate::server::Server;
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Client;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const JSON: &str = "application/json";

/// A client of the API server that stores each object as a ConfigMap.
pub(super) struct ApiServerClient {
    server: Arc<Server>,
    client: Client,
    /// The data of each ConfigMap.
    payload: Arc<str>,
    /// Counts the writes. Each write includes the count, because the server skips updates that change nothing.
    write_count: Arc<AtomicU64>,
}

impl ApiServerClient {
    pub(super) fn new(server: Arc<Server>, payload_bytes: usize) -> Self {
        Self {
            client: server.client.clone(),
            server,
            payload: "x".repeat(payload_bytes).into(),
            write_count: Arc::default(),
        }
    }

    pub(super) async fn create_namespace(&self, namespace: &str) -> Result<()> {
        let manifest = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        self.send(Method::POST, "/api/v1/namespaces", JSON, &manifest).await?;
        Ok(())
    }

    /// Updates an existing object with server-side apply.
    pub(super) async fn apply(&self, key: ObjectKey<'_>) -> Result<()> {
        let path = format!("{}?fieldManager=benchmark&force=true", object_path(key));
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", &self.build_config_map(key)).await?;
        Ok(())
    }

    /// Returns the JSON of a stored object.
    pub(super) async fn get_json(&self, key: ObjectKey<'_>) -> Result<Bytes> {
        let object: Value = self.client.get_json(&object_path(key)).await?;
        Ok(object.to_string().into())
    }

    fn build_config_map(&self, key: ObjectKey<'_>) -> Value {
        let write_number = self.write_count.fetch_add(1, Ordering::Relaxed);
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": object_name(key), "namespace": key.namespace, "labels": {"app": "benchmark"}},
            "data": {"payload": &*self.payload, "write": write_number.to_string()},
        })
    }

    /// Sends a request and returns the size of the response body in bytes.
    async fn send(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Result<usize> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = self.client.raw(method, path, content_type, body).await?;
        let status = response.status();
        let (mut body, mut response_bytes) = (response.into_body(), 0);
        while let Some(frame) = body.frame().await {
            response_bytes += frame.map_err(anyhow::Error::from_boxed)?.data_ref().map_or(0, Bytes::len);
        }
        ensure!(status.is_success(), "{path}: {status}");
        Ok(response_bytes)
    }
}

fn object_name(key: ObjectKey<'_>) -> String {
    format!("object-{:06}", key.index)
}

fn collection_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/configmaps")
}

fn object_path(key: ObjectKey<'_>) -> String {
    format!("{}/{}", collection_path(key.namespace), object_name(key))
}

#[async_trait]
impl Backend for ApiServerClient {
    async fn create(&self, key: ObjectKey<'_>) -> Result<()> {
        self.send(Method::POST, &collection_path(key.namespace), JSON, &self.build_config_map(key)).await?;
        Ok(())
    }

    async fn update(&self, key: ObjectKey<'_>) -> Result<()> {
        self.send(Method::PUT, &object_path(key), JSON, &self.build_config_map(key)).await?;
        Ok(())
    }

    async fn get(&self, key: ObjectKey<'_>) -> Result<usize> {
        self.send(Method::GET, &object_path(key), JSON, &Value::Null).await
    }

    async fn list(&self, namespace: &str) -> Result<usize> {
        self.send(Method::GET, &collection_path(namespace), JSON, &Value::Null).await
    }

    async fn connect(&self) -> Result<Box<dyn Backend>> {
        Ok(Box::new(Self {
            server: self.server.clone(),
            client: self.server.connect()?,
            payload: self.payload.clone(),
            write_count: self.write_count.clone(),
        }))
    }

    async fn watch(&self, namespace: &str) -> Result<BoxStream<'static, Result<usize>>> {
        let list: Value = self.client.get_json(&format!("{}?limit=1", collection_path(namespace))).await?;
        let resource_version =
            list["metadata"]["resourceVersion"].as_str().context("the list has no resourceVersion")?;
        let path = format!("{}?watch=true&resourceVersion={resource_version}", collection_path(namespace));
        let response = self.client.raw(Method::GET, &path, JSON, Bytes::new()).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        let events = stream::unfold(response.into_body(), |mut body| async move {
            let frame = body.frame().await?;
            // The stream has one event per line.
            let count_lines = |data: &Bytes| data.iter().filter(|byte| **byte == b'\n').count();
            Some((frame.map(|frame| frame.data_ref().map_or(0, count_lines)).map_err(anyhow::Error::from_boxed), body))
        });
        Ok(events.boxed())
    }
}
