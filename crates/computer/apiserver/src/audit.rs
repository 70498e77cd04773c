//! Who asked for what, and what came of it: written down as a policy says.

mod event;
mod log;
mod notes;
mod policy;

pub(crate) use event::{Arrived, id};
pub use notes::Notes;

use crate::authorization::Attributes;
use crate::request::ClusterScope;
use crate::respond::growing::Growing;
use crate::respond::{self, Holding};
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
use std::time::Duration;

/// Where events go, and which.
#[derive(Clone, Debug)]
pub struct Options {
    /// File with a `Policy` of `audit.k8s.io/v1`.
    pub policy: PathBuf,
    /// File that events are appended to, one a line.
    pub log: PathBuf,
    /// Size at which the file is renamed and a new one begun.
    pub max_bytes: u64,
    /// Renamed files that are kept.
    pub max_backups: usize,
    /// Bytes of events that may wait to be written.
    pub queue_bytes: usize,
    /// How long a request waits for room in that queue. After that its event is lost, and the loss is logged.
    pub patience: Duration,
}

impl Options {
    /// The usual bounds.
    #[must_use]
    pub fn new(policy: PathBuf, log: PathBuf) -> Self {
        Self {
            policy,
            log,
            max_bytes: 100 << 20,
            max_backups: 10,
            queue_bytes: 16 << 20,
            patience: Duration::from_secs(5),
        }
    }
}

/// Why there can be no audit log.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The policy or the log cannot be opened.
    #[error("cannot open {path}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The policy is none.
    #[error("{path} is no audit policy: {why}")]
    Policy {
        /// Which.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

/// Writes down what the policy wants.
#[derive(Debug)]
pub(crate) struct Auditor {
    policy: Policy,
    log: Arc<Log>,
}

/// What is found out about a request on its way.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// On whose behalf it is, if not its sender's.
    pub(crate) acting_as: Option<UserInfo>,
    /// Whether it is allowed, and why.
    pub(crate) verdict: Option<(bool, String)>,
    /// What else is to be known of it.
    pub(crate) notes: Notes,
}

impl Auditor {
    pub(crate) fn open(options: &Options) -> Result<Self, Error> {
        let file = |path: &PathBuf| {
            let path = path.clone();
            |source| Error::File { path, source }
        };
        let text = std::fs::read_to_string(&options.policy).map_err(file(&options.policy))?;
        let policy = Policy::parse(&text).map_err(|why| Error::Policy { path: options.policy.clone(), why })?;
        Ok(Self { policy, log: Arc::new(Log::open(options).map_err(file(&options.log))?) })
    }

    /// Begins to write down a request; `None` if the policy wants nothing of it.
    pub(crate) async fn begin(&self, arrived: &Arrived<'_>) -> Option<Record> {
        let asked = Attributes::of(arrived.info);
        let decision = self.policy.decide(arrived.user, &asked);
        if decision.level == Level::None {
            return None;
        }
        let mut event = Event::new(decision.level, arrived, &asked);
        let cluster = match &arrived.info.cluster {
            ClusterScope::One(cluster) => cluster,
            ClusterScope::Every => "*",
        };
        event.annotations.insert("kcp.io/cluster".into(), cluster.to_owned());
        let mut record = Record { log: Arc::clone(&self.log), event, decision };
        record.reach(Stage::RequestReceived).await;
        Some(record)
    }

    /// Waits until what happened is in the file.
    pub(crate) async fn flush(&self) {
        self.log.flush().await;
    }
}

/// The entry of one request.
#[derive(Debug)]
pub(crate) struct Record {
    log: Arc<Log>,
    event: Event,
    decision: Decision,
}

impl Record {
    /// Whether the object that is sent is to be written down.
    pub(crate) fn wants_request(&self) -> bool {
        self.decision.level >= Level::Request
    }

    /// What is noted of the request while it is answered.
    pub(crate) fn notes(&self) -> Notes {
        Notes::new(self.wants_request())
    }

    /// Adds the object that was sent.
    pub(crate) fn received(&mut self, body: &[u8]) {
        self.event.request_object = self.object(body);
    }

    /// Writes down what came of the request. One whose answer goes on for long ends with it.
    pub(crate) async fn complete(
        mut self,
        findings: Findings,
        result: Result<Response<Body>, ApiError>,
        stopping: Option<&Shutdown>,
    ) -> Result<Response<Body>, ApiError> {
        self.event.impersonated_user = findings.acting_as.as_ref().map(crate::reviews::user_json);
        self.event.annotations.extend(findings.notes.take());
        if let Some((allowed, reason)) = findings.verdict {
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
                self.reach(Stage::ResponseComplete).await;
                return Err(error);
            }
        };
        self.event.response_status = Some(json!({"metadata": {}, "code": response.status().as_u16()}));
        if let Some(stopping) = stopping {
            self.reach(Stage::ResponseStarted).await;
            return Ok(response.map(|body| Holding::wrap(body, Ending(Some(self)), stopping)));
        }
        let response = self.answered(response).await?;
        self.reach(Stage::ResponseComplete).await;
        Ok(response)
    }

    /// Adds what is wanted of the answered object: all of it, or the name of one that was made.
    async fn answered(&mut self, response: Response<Body>) -> Result<Response<Body>, ApiError> {
        let unnamed = self.event.object_ref.as_ref().is_some_and(|object| object.name.is_empty());
        let made = unnamed && response.status() == http::StatusCode::CREATED;
        let whole = response.body().size_hint().exact().is_some() || response.extensions().get::<Growing>().is_some();
        let media_type = response.headers().get(header::CONTENT_TYPE);
        let json = media_type.is_some_and(|kind| kind == "application/json");
        let protobuf = media_type.is_some_and(|kind| kind == protobuf::MEDIA_TYPE);
        if !(whole && (json || protobuf) && (made || self.decision.level == Level::RequestResponse)) {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let bytes: Bytes = body.collect().await.map_err(ApiError::internal)?.to_bytes();
        let json = match protobuf {
            true => protobuf::decode(&bytes).map_or_else(|_| Bytes::new(), |object| object.to_string().into()),
            false => bytes.clone(),
        };
        if let (true, Some(object)) = (made, &mut self.event.object_ref) {
            object.name = serde_json::from_slice::<Named>(&json).map(|named| named.metadata.name).unwrap_or_default();
        }
        if self.decision.level == Level::RequestResponse {
            self.event.response_object = self.object(&json);
        }
        Ok(Response::from_parts(parts, respond::whole(bytes)))
    }

    fn object(&self, json: &[u8]) -> Option<Value> {
        let mut object: Value = serde_json::from_slice(json).ok()?;
        if self.decision.omit_managed_fields {
            without_managed_fields(&mut object);
        }
        Some(object)
    }

    async fn reach(&mut self, stage: Stage) {
        if !self.decision.omit_stages.contains(&stage) {
            self.log.write(self.event.line(stage)).await;
        }
    }
}

/// Removes what is told of managers, of an object or of every item of a list.
fn without_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(without_managed_fields);
}

/// The name of an object.
#[derive(Deserialize)]
struct Named {
    metadata: Meta,
}

#[derive(Deserialize)]
struct Meta {
    #[serde(default)]
    name: String,
}

/// Writes down the end of an answer that went on for long, whichever way it ends.
struct Ending(Option<Record>);

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(mut record) = self.0.take()
            && !record.decision.omit_stages.contains(&Stage::ResponseComplete)
        {
            record.log.offer(record.event.line(Stage::ResponseComplete));
        }
    }
}
