//! Audit logging: records requests and their outcomes according to an `audit.k8s.io/v1` policy.
//!
//! The policy and the file are the operator's ([`Options`]), or else those of the [`WriteLog`].

mod action;
mod event;
mod log;
mod policy;
mod write_log;

pub use crate::options::AuditOptions as Options;
pub use crate::request::AuditAnnotations;
pub use action::Action;
pub(crate) use event::{AuditRequest, id};
pub use write_log::{WriteLog, WriteLogOptions};

use crate::auth::authorization::Attributes;
use crate::http_util::respond::{self, GuardedBody};
use crate::http_util::streaming::StreamingBodyGuard;
use crate::request::{ClusterScope, ROOT_CLUSTER, RequestInfo, origin, user_json};
use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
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

/// The status code of a request that was cancelled before it had a response. It may have taken effect.
pub const CODE_CANCELLED: u16 = 499;
/// The prefix of the annotations that name the target of an [`Action`].
const TARGET_PREFIX: &str = "gateway.socialweb.computer/";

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
    sink: Arc<Sink>,
}

/// Where events are written.
#[derive(Debug)]
enum Sink {
    /// The operator's file, which gets whole events.
    File(Log),
    WriteLog(WriteLog),
}

/// The details that later filters and handlers contribute to a request's audit event.
#[derive(Debug, Default)]
pub(crate) struct AuditDetails {
    pub(crate) impersonated_user: Option<UserInfo>,
    /// Whether the request was authorized, and the reason.
    pub(crate) authorization: Option<(bool, String)>,
    pub(crate) annotations: AuditAnnotations,
}

/// Reads the policy file that `options` name.
fn read_policy(options: &Options) -> Result<Policy, Error> {
    let path = || options.policy.clone();
    let text = std::fs::read_to_string(&options.policy).map_err(|source| Error::File { path: path(), source })?;
    Policy::parse(&text).map_err(|why| Error::Policy { path: path(), why })
}

impl Auditor {
    /// Fails if [`open`](Self::open) would reject the policy.
    pub(crate) fn check(options: &Options) -> Result<(), Error> {
        read_policy(options).map(drop)
    }

    pub(crate) fn open(options: &Options) -> Result<Self, Error> {
        let policy = read_policy(options)?;
        let log = Log::open(options).map_err(|source| Error::File { path: options.log.clone(), source })?;
        Ok(Self { policy, sink: Arc::new(Sink::File(log)) })
    }

    pub(crate) fn of_writes(log: WriteLog) -> Self {
        let policy = Policy::parse(write_log::POLICY).expect("the built-in policy is valid");
        Self { policy, sink: Arc::new(Sink::WriteLog(log)) }
    }

    /// Whether the requests of in-process controllers are audited.
    pub(crate) fn includes_controllers(&self) -> bool {
        matches!(*self.sink, Sink::File(_))
    }

    /// Starts auditing a request. Returns `None` if its audit level is `None`.
    pub(crate) async fn begin(&self, audit_request: &AuditRequest<'_>) -> Option<AuditRecord> {
        if matches!(&*self.sink, Sink::WriteLog(log) if !log.is_started()) {
            return None;
        }
        let attributes = Attributes::from_request(audit_request.info);
        let decision = self.policy.decide(audit_request.user, &attributes);
        if decision.level == Level::None {
            return None;
        }
        let cluster = match &audit_request.info.cluster {
            ClusterScope::One(cluster) => cluster,
            ClusterScope::Every => "*",
        };
        let account = issuing_account(audit_request.user, cluster);
        let mut audit_record = self.new_record(audit_request, &attributes, decision, account);
        audit_record.event.annotations.insert("kcp.io/cluster".into(), cluster.to_owned());
        audit_record.log_stage(Stage::RequestReceived).await;
        Some(audit_record)
    }

    /// Logs an action without waiting. To the operator's policy, it is a request for a non-resource URL.
    pub(crate) fn record_action(&self, action: Action) {
        let Action { user, method, path, address, code, target } = action;
        let Ok(uri) = path.parse() else { return };
        let user = UserInfo { name: user, groups: vec![GROUP_AUTHENTICATED.to_owned()], ..UserInfo::default() };
        let (cluster, verb) = (ClusterScope::One(ROOT_CLUSTER.to_owned()), method.as_str().to_ascii_lowercase());
        let info = RequestInfo { cluster, verb, path, resource: None, query: Vec::new() };
        let attributes = Attributes::from_request(&info);
        let mut decision = self.policy.decide(&user, &attributes);
        if decision.level == Level::None && matches!(*self.sink, Sink::File(_)) {
            return;
        }
        decision.level = Level::Metadata;
        let headers = http::HeaderMap::new();
        let request =
            AuditRequest { id: &id(&headers), uri: &uri, headers: &headers, address, info: &info, user: &user };
        let mut audit_record = self.new_record(&request, &attributes, decision, Some(&user.name));
        let annotations = target.into_iter().map(|(field, value)| (format!("{TARGET_PREFIX}{field}"), value));
        audit_record.event.annotations.extend(annotations);
        audit_record.event.response_status = Some(json!({"code": code}));
        audit_record.event.shorten();
        // Dropping the record writes its event.
    }

    fn new_record(
        &self,
        audit_request: &AuditRequest<'_>,
        attributes: &Attributes,
        decision: Decision,
        account: Option<&str>,
    ) -> AuditRecord {
        let mut event = Event::new(decision.level, audit_request, attributes);
        if let Sink::WriteLog(_) = *self.sink {
            // The client chooses the addresses in its headers.
            event.sources = audit_request.address.iter().map(|address| address.to_canonical().to_string()).collect();
        }
        let account = account.map(str::to_owned);
        AuditRecord { sink: Arc::clone(&self.sink), event, decision, account, is_complete: false }
    }

    /// Waits until all queued events have been written.
    pub(crate) async fn flush(&self) {
        match &*self.sink {
            Sink::File(log) => log.flush().await,
            Sink::WriteLog(log) => log.flush().await,
        }
    }
}

/// The account that has issued the user's credential, or the issuing logical cluster if it belongs to no account.
/// `None` for an unauthenticated user.
fn issuing_account<'a>(user: &'a UserInfo, cluster: &'a str) -> Option<&'a str> {
    let issuer = origin::of(user, cluster);
    user.in_group(GROUP_AUTHENTICATED).then(|| api::account::owning_account(issuer).unwrap_or(issuer))
}

/// The audit state of one request. Dropping it writes the `ResponseComplete` event, unless that has been written, so a
/// client cannot avoid the event by disconnecting.
#[derive(Debug)]
pub(crate) struct AuditRecord {
    sink: Arc<Sink>,
    event: Event,
    decision: Decision,
    /// Whose allowance the events use in the write log.
    account: Option<String>,
    is_complete: bool,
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
        // Tenants choose these annotations, through their webhooks and admission policies.
        if let Sink::File(_) = *self.sink {
            self.event.annotations.extend(audit_details.annotations.take());
        }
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
            return Ok(response.map(|body| GuardedBody::wrap(body, self, stopping)));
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
        self.is_complete = stage == Stage::ResponseComplete;
        match &*self.sink {
            Sink::File(log) if !self.decision.omit_stages.contains(&stage) => {
                log.write(self.event.serialize_stage(stage)).await;
            }
            _ => self.log_stage_without_waiting(stage),
        }
    }

    fn log_stage_without_waiting(&mut self, stage: Stage) {
        if self.decision.omit_stages.contains(&stage) {
            return;
        }
        match &*self.sink {
            Sink::File(log) => log.try_write(self.event.serialize_stage(stage)),
            Sink::WriteLog(log) => {
                self.event.shorten();
                log.write(self.account.as_deref(), self.event.serialize_stage(stage));
            }
        }
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        if !self.is_complete {
            self.event.response_status.get_or_insert_with(|| json!({"metadata": {}, "code": CODE_CANCELLED}));
            self.log_stage_without_waiting(Stage::ResponseComplete);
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
