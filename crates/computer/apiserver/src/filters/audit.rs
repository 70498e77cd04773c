//! Audit logging: records requests and their outcomes according to an `audit.k8s.io/v1` policy.

mod event;
mod log;
mod policy;

#[allow(deprecated)]
pub use crate::deprecated::Notes;
pub use crate::options::AuditOptions as Options;
pub use crate::request::AuditAnnotations;
pub(crate) use event::{AuditRequest, id};

use crate::auth::authorization::Attributes;
use crate::http_util::respond::{self, GuardedBody};
use crate::http_util::streaming::StreamingBodyGuard;
use crate::request::{ClusterScope, user_json};
use apimachinery::auth::UserInfo;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use event::Event;
use http::{Response, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use log::Log;
use policy::{Decision, Level, Policy, Stage};
use runtime::Shutdown;
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;

/// An error in setting up the audit log.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The policy or the log cannot be opened.
    #[error("cannot open {path}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The policy is invalid.
    #[error("{path} is not a valid audit policy: {why}")]
    Policy {
        /// The path of the policy file.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
}

/// Applies the audit policy to requests and writes their events.
#[derive(Debug)]
pub(crate) struct Auditor {
    policy: Policy,
    log: Arc<Log>,
}

/// The details that later filters and handlers contribute to a request's audit event.
#[derive(Debug, Default)]
pub(crate) struct AuditDetails {
    pub(crate) impersonated_user: Option<UserInfo>,
    /// Whether the request was authorized, and the reason.
    pub(crate) authorization: Option<(bool, String)>,
    pub(crate) annotations: AuditAnnotations,
}

impl Auditor {
    pub(crate) fn open(options: &Options) -> Result<Self, Error> {
        let file_error = |path: &PathBuf| {
            let path = path.clone();
            |source| Error::File { path, source }
        };
        let text = std::fs::read_to_string(&options.policy).map_err(file_error(&options.policy))?;
        let policy =
            Policy::parse(&text).map_err(|error| Error::Policy { path: options.policy.clone(), why: error })?;
        Ok(Self { policy, log: Arc::new(Log::open(options).map_err(file_error(&options.log))?) })
    }

    /// Starts auditing a request. Returns `None` if its audit level is `None`.
    pub(crate) async fn begin(&self, audit_request: &AuditRequest<'_>) -> Option<AuditRecord> {
        let attributes = Attributes::from_request(audit_request.info);
        let decision = self.policy.decide(audit_request.user, &attributes);
        if decision.level == Level::None {
            return None;
        }
        let mut event = Event::new(decision.level, audit_request, &attributes);
        let cluster = match &audit_request.info.cluster {
            ClusterScope::One(cluster) => cluster,
            ClusterScope::Every => "*",
        };
        event.annotations.insert("kcp.io/cluster".into(), cluster.to_owned());
        let mut audit_record = AuditRecord { log: Arc::clone(&self.log), event, decision };
        audit_record.log_stage(Stage::RequestReceived).await;
        Some(audit_record)
    }

    /// Waits until all queued events have been written.
    pub(crate) async fn flush(&self) {
        self.log.flush().await;
    }
}

/// The audit state of one request.
#[derive(Debug)]
pub(crate) struct AuditRecord {
    log: Arc<Log>,
    event: Event,
    decision: Decision,
}

impl AuditRecord {
    /// Whether the audit level includes the request body.
    pub(crate) fn wants_request(&self) -> bool {
        self.decision.level >= Level::Request
    }

    /// Creates the collector for the request's audit annotations.
    pub(crate) fn annotations(&self) -> AuditAnnotations {
        AuditAnnotations::new(self.wants_request())
    }

    pub(crate) fn record_request(&mut self, body: &[u8]) {
        self.event.request_object = self.parse_object(body);
    }

    /// Records the outcome. For a long-running request, pass `stopping`; its final event is written when the body ends.
    pub(crate) async fn complete(
        mut self,
        audit_details: AuditDetails,
        result: Result<Response<Body>, ApiError>,
        stopping: Option<&Shutdown>,
    ) -> Result<Response<Body>, ApiError> {
        self.event.impersonated_user = audit_details.impersonated_user.as_ref().map(user_json);
        self.event.annotations.extend(audit_details.annotations.take());
        if let Some((allowed, reason)) = audit_details.authorization {
            let decision = if allowed { "allow" } else { "forbid" };
            self.event.annotations.insert("authorization.k8s.io/decision".into(), decision.to_owned());
            self.event.annotations.insert("authorization.k8s.io/reason".into(), reason);
        }
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                let mut status = error.to_status();
                status.as_object_mut().map(|status| (status.remove("kind"), status.remove("apiVersion")));
                self.event.response_status = Some(status);
                self.log_stage(Stage::ResponseComplete).await;
                return Err(error);
            }
        };
        self.event.response_status = Some(json!({"metadata": {}, "code": response.status().as_u16()}));
        if let Some(stopping) = stopping {
            self.log_stage(Stage::ResponseStarted).await;
            return Ok(response.map(|body| GuardedBody::wrap(body, CompletionGuard(Some(self)), stopping)));
        }
        let response = self.record_response(response).await?;
        self.log_stage(Stage::ResponseComplete).await;
        Ok(response)
    }

    /// Records the response object if the audit level includes it, and the name of a newly created object.
    async fn record_response(&mut self, response: Response<Body>) -> Result<Response<Body>, ApiError> {
        let lacks_name = self.event.object_ref.as_ref().is_some_and(|object| object.name.is_empty());
        let needs_name = lacks_name && response.status() == http::StatusCode::CREATED;
        let is_finite = response.body().size_hint().exact().is_some()
            || response.extensions().get::<StreamingBodyGuard>().is_some();
        let media_type = response.headers().get(header::CONTENT_TYPE);
        let is_json = media_type.is_some_and(|kind| kind == "application/json");
        let is_protobuf = media_type.is_some_and(|kind| kind == protobuf::MEDIA_TYPE);
        if !(is_finite && (is_json || is_protobuf) && (needs_name || self.decision.level == Level::RequestResponse)) {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let bytes: Bytes = body.collect().await.map_err(ApiError::internal)?.to_bytes();
        let json = match is_protobuf {
            true => protobuf::decode(&bytes).map_or_else(|_| Bytes::new(), |object| object.to_string().into()),
            false => bytes.clone(),
        };
        if let (true, Some(object)) = (needs_name, &mut self.event.object_ref) {
            object.name =
                serde_json::from_slice::<NamedObject>(&json).map(|named| named.metadata.name).unwrap_or_default();
        }
        if self.decision.level == Level::RequestResponse {
            self.event.response_object = self.parse_object(&json);
        }
        Ok(Response::from_parts(parts, respond::full_body(bytes)))
    }

    fn parse_object(&self, json: &[u8]) -> Option<Value> {
        let mut object: Value = serde_json::from_slice(json).ok()?;
        if self.decision.omit_managed_fields {
            remove_managed_fields(&mut object);
        }
        Some(object)
    }

    async fn log_stage(&mut self, stage: Stage) {
        if !self.decision.omit_stages.contains(&stage) {
            self.log.write(self.event.serialize_stage(stage)).await;
        }
    }
}

/// Removes `managedFields` from an object, or from each item of a list.
fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove_managed_fields);
}

/// Deserializes only the name of an object.
#[derive(Deserialize)]
struct NamedObject {
    metadata: NameMetadata,
}

#[derive(Deserialize)]
struct NameMetadata {
    #[serde(default)]
    name: String,
}

/// Writes the `ResponseComplete` event of a long-running request when its body is dropped.
struct CompletionGuard(Option<AuditRecord>);

impl Drop for CompletionGuard {
    fn drop(&mut self) {
        if let Some(mut audit_record) = self.0.take()
            && !audit_record.decision.omit_stages.contains(&Stage::ResponseComplete)
        {
            audit_record.log.try_write(audit_record.event.serialize_stage(Stage::ResponseComplete));
        }
    }
}
