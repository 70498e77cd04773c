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

/// A client of the API server. Each group of objects is a namespace.
pub(super) struct ApiServerClient {
    server: Arc<Server>,
    client: Client,
    /// The data of each ConfigMap.
    payload: Arc<str>,
    /// Makes every write distinct, because the server skips no-op updates.
    writes: Arc<AtomicU64>,
}

impl ApiServerClient {
    pub(super) fn new(server: Arc<Server>, payload_bytes: usize) -> Self {
        Self {
            client: server.client.clone(),
            server,
            payload: "x".repeat(payload_bytes).into(),
            writes: Arc::default(),
        }
    }

    pub(super) async fn create_group(&self, group: &str) -> Result<()> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": group}});
        self.send(Method::POST, "/api/v1/namespaces", JSON, &namespace).await?;
        Ok(())
    }

    /// Server-side apply of an object that exists.
    pub(super) async fn apply(&self, key: ObjectKey<'_>) -> Result<()> {
        let path = format!("{}?fieldManager=benchmark&force=true", path(key));
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", &self.object(key)).await?;
        Ok(())
    }

    /// Returns the JSON of a stored object.
    pub(super) async fn read(&self, key: ObjectKey<'_>) -> Result<Bytes> {
        let object: Value = self.client.get_json(&path(key)).await?;
        Ok(object.to_string().into())
    }

    fn object(&self, key: ObjectKey<'_>) -> Value {
        let write = self.writes.fetch_add(1, Ordering::Relaxed);
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": name(key), "namespace": key.group, "labels": {"app": "benchmark"}},
            "data": {"payload": &*self.payload, "write": write.to_string()},
        })
    }

    async fn send(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Result<usize> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = self.client.raw(method, path, content_type, body).await?;
        let status = response.status();
        let (mut body, mut length) = (response.into_body(), 0);
        while let Some(frame) = body.frame().await {
            length += frame.map_err(anyhow::Error::from_boxed)?.data_ref().map_or(0, Bytes::len);
        }
        ensure!(status.is_success(), "{path}: {status}");
        Ok(length)
    }
}

fn name(key: ObjectKey<'_>) -> String {
    format!("object-{:06}", key.name)
}

fn collection_path(group: &str) -> String {
    format!("/api/v1/namespaces/{group}/configmaps")
}

fn path(key: ObjectKey<'_>) -> String {
    format!("{}/{}", collection_path(key.group), name(key))
}

#[async_trait]
impl Backend for ApiServerClient {
    async fn create(&self, key: ObjectKey<'_>) -> Result<()> {
        self.send(Method::POST, &collection_path(key.group), JSON, &self.object(key)).await?;
        Ok(())
    }

    async fn update(&self, key: ObjectKey<'_>) -> Result<()> {
        self.send(Method::PUT, &path(key), JSON, &self.object(key)).await?;
        Ok(())
    }

    async fn get(&self, key: ObjectKey<'_>) -> Result<usize> {
        self.send(Method::GET, &path(key), JSON, &Value::Null).await
    }

    async fn list(&self, group: &str) -> Result<usize> {
        self.send(Method::GET, &collection_path(group), JSON, &Value::Null).await
    }

    async fn connect(&self) -> Result<Box<dyn Backend>> {
        Ok(Box::new(Self {
            server: self.server.clone(),
            client: self.server.connect()?,
            payload: self.payload.clone(),
            writes: self.writes.clone(),
        }))
    }

    async fn watch(&self, group: &str) -> Result<BoxStream<'static, Result<usize>>> {
        let list: Value = self.client.get_json(&format!("{}?limit=1", collection_path(group))).await?;
        let from = list["metadata"]["resourceVersion"].as_str().context("a list without resourceVersion")?;
        let path = format!("{}?watch=true&resourceVersion={from}", collection_path(group));
        let response = self.client.raw(Method::GET, &path, JSON, Bytes::new()).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        let events = stream::unfold(response.into_body(), |mut body| async move {
            let frame = body.frame().await?;
            // The stream has one event per line.
            let lines = |data: &Bytes| data.iter().filter(|byte| **byte == b'\n').count();
            Some((frame.map(|frame| frame.data_ref().map_or(0, lines)).map_err(anyhow::Error::from_boxed), body))
        });
        Ok(events.boxed())
    }
}
