//! A followed log that stays open between the steps of a cluster. It must not end while both of its sides run.

use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::journal::Journal;
use anyhow::{Context, Result, ensure};
use controller_runtime::Client;
use e2e::gateway::string;
use futures_util::FutureExt as _;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::time::Instant;

const PODS: &str = "/api/v1/namespaces/default/pods";

pub(crate) struct Stream {
    opened_at: Instant,
    body: controller_runtime::Body,
}

impl Stream {
    /// Follows the log of the cluster's only running Pod.
    pub(crate) fn open(client: &Client) -> Result<Self> {
        let opened_at = Instant::now();
        let pods: Value = with_timeout(REQUEST_TIMEOUT, client.get_json(PODS))?;
        let is_running =
            |pod: &&Value| pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null();
        let pod = pods["items"].as_array().into_iter().flatten().find(is_running).context("no Pod runs")?;
        let path = format!("{PODS}/{}/log?follow=true", string(&pod["metadata"]["name"])?);
        let response =
            with_timeout(REQUEST_TIMEOUT, client.raw(Method::GET, &path, "application/json", Vec::new().into()))?;
        ensure!(response.status().is_success(), "the status is {}", response.status());
        Ok(Self { opened_at, body: response.into_body() })
    }

    /// Fails if the stream has ended, and no fault explains that.
    pub(crate) fn close(self, journal: &Journal) -> Result<()> {
        let Some(end) = self.body.collect().now_or_never() else { return Ok(()) };
        let cause = end.err().map_or_else(|| "its end".to_owned(), |error| error.to_string());
        ensure!(!journal.is_undisturbed_since(self.opened_at), "a followed log has got {cause} without a fault");
        Ok(())
    }
}
