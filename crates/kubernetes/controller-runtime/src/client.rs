//! `Client`: typed and dynamic access to the objects of one logical cluster.
//!
//! One API server hosts many isolated Kubernetes clusters, called logical clusters, each under its own URL prefix.

mod error;
mod options;
mod pages;
mod resource;
mod summary;
mod typed;

pub use error::ClientError;
pub use options::{ClientOptions, DeleteOptions, ListOptions, Patch, Preconditions, Propagation};
pub use resource::ResourceClient;
pub(crate) use resource::decode;
pub use summary::ObjectSummary;

use crate::kind::encode;
use crate::{ApiKind, ApiResource, Body, CallBudget, Reservation, Transport};
use api_values::status::ApiError;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, header};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;

/// A client for one logical cluster, or for all of them (list and watch only). Cheap to clone.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    cluster: Arc<str>,
    options: ClientOptions,
    /// The charge for the decoded responses, if the client serves a call of an account.
    decoded: Option<Arc<Mutex<Reservation>>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// A request whose path does not include the cluster prefix yet.
#[derive(Debug)]
pub(crate) struct ApiRequest<'a> {
    pub(crate) method: Method,
    /// Path and query, relative to `/clusters/<name>`.
    pub(crate) path: String,
    pub(crate) content_type: &'a str,
    pub(crate) accept: &'a str,
    pub(crate) body: Bytes,
}

impl ApiRequest<'_> {
    pub(crate) fn new(method: Method, path: String, body: Bytes) -> Self {
        Self { method, path, content_type: "application/json", accept: "application/json", body }
    }
}

/// Stands in for the name of the cluster in a client whose requests name none. No cluster can have this name.
const CLUSTER_OF_CREDENTIAL: &str = "(cluster of the credential)";

impl Client {
    /// Creates a client for a logical cluster.
    pub fn new(transport: Arc<dyn Transport>, cluster: impl Into<Arc<str>>) -> Self {
        Self { transport, cluster: cluster.into(), options: ClientOptions::default(), decoded: None }
    }

    /// Creates a wildcard client, which lists and watches across all logical clusters.
    pub fn wildcard(transport: Arc<dyn Transport>) -> Self {
        Self::new(transport, "*")
    }

    /// Creates a client for the logical cluster that the transport's credential belongs to, without knowing its name.
    pub fn of_credential(transport: Arc<dyn Transport>) -> Self {
        Self::new(transport, CLUSTER_OF_CREDENTIAL)
    }

    /// Returns a client for another logical cluster with the same transport and options.
    pub fn cluster(&self, cluster: impl Into<Arc<str>>) -> Self {
        Self {
            transport: self.transport.clone(),
            cluster: cluster.into(),
            options: self.options,
            decoded: self.decoded.clone(),
        }
    }

    /// Returns a copy of this client with different options.
    pub fn with_limits(&self, options: ClientOptions) -> Self {
        Self { options, ..self.clone() }
    }

    /// Returns a copy of this client that charges each response to `budget` before it is decoded. The charges add up
    /// until the copy and its clones are dropped.
    pub fn charged_to(&self, budget: &CallBudget) -> Self {
        Self { decoded: Some(Arc::new(Mutex::new(budget.reservation()))), ..self.clone() }
    }

    /// The name of the logical cluster, or `*` for a wildcard client.
    pub fn cluster_name(&self) -> &Arc<str> {
        &self.cluster
    }

    /// The client's limits.
    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// Returns a typed client for `K`.
    pub fn resource<K: ApiResource>(&self) -> ResourceClient<'_, K> {
        ResourceClient::new(self, ApiKind::of::<K>(), |_, _| ())
    }

    /// Returns a client that handles objects of `kind` as JSON values.
    pub fn dynamic(&self, kind: ApiKind) -> ResourceClient<'_, Value> {
        ResourceClient::new(self, kind, |kind, object: &mut Value| {
            if let Some(fields) = object.as_object_mut() {
                fields.entry("apiVersion").or_insert_with(|| kind.api_version().into());
                fields.entry("kind").or_insert_with(|| kind.kind.to_string().into());
            }
        })
    }

    /// Sends a request to a path below `/clusters/<name>` and returns the response, regardless of its status.
    pub async fn raw(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<Response<Body>, ClientError> {
        self.send(&ApiRequest { method, path: path.to_owned(), content_type, accept: "application/json", body }).await
    }

    /// Gets a path below `/clusters/<name>` and decodes its JSON response.
    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.request_json(&ApiRequest::new(Method::GET, path.to_owned(), Bytes::new())).await
    }

    /// Posts JSON to a path below `/clusters/<name>` and decodes the JSON response.
    pub async fn post_json<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &(impl serde::Serialize + Sync),
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).map_err(ClientError::Encode)?;
        self.request_json(&ApiRequest::new(Method::POST, path.to_owned(), body.into())).await
    }

    /// Gets a path below `/clusters/<name>` as text, such as a container's log.
    pub async fn get_text(&self, path: &str) -> Result<String, ClientError> {
        let bytes = self.request_bytes(&ApiRequest::new(Method::GET, path.to_owned(), Bytes::new())).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Sends a request and returns when the response headers arrive, regardless of the status.
    pub(crate) async fn send(&self, request: &ApiRequest<'_>) -> Result<Response<Body>, ClientError> {
        let uri = match &*self.cluster {
            CLUSTER_OF_CREDENTIAL => request.path.to_string(),
            "*" => format!("/clusters/*{}", request.path),
            cluster => format!("/clusters/{}{}", encode(cluster), request.path),
        };
        let transport_error =
            |source| ClientError::Transport { method: request.method.clone(), path: uri.clone(), source };
        let mut http_request = Request::builder()
            .method(&request.method)
            .uri(&uri)
            .header(header::ACCEPT, request.accept)
            .header(header::CONTENT_TYPE, request.content_type)
            .header(header::USER_AGENT, self.options.user_agent)
            .body(request.body.clone())
            .map_err(|error| transport_error(error.into()))?;
        if let Some(budget) = self.budget() {
            // An API server in this process then does not wait for memory that the call itself holds.
            http_request.extensions_mut().insert(budget);
        }
        match tokio::time::timeout(self.options.request_timeout, self.transport.send(http_request)).await {
            Ok(response) => response.map_err(transport_error),
            Err(_) => Err(ClientError::Timeout {
                method: request.method.clone(),
                path: uri,
                limit: self.options.request_timeout,
            }),
        }
    }

    /// Sends a request and returns the body of a successful response.
    ///
    /// The future is boxed, because the code of an `async fn` is generated again in each crate that awaits it.
    pub(crate) fn request_bytes<'a>(
        &'a self,
        request: &'a ApiRequest<'_>,
    ) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(self.send_and_read(request))
    }

    async fn send_and_read(&self, request: &ApiRequest<'_>) -> Result<Bytes, ClientError> {
        let response = self.send(request).await?;
        let status = response.status();
        let bytes = self.read_response(&request.method, &request.path, response.into_body()).await?;
        if status.is_success() { Ok(bytes) } else { Err(ClientError::Api(api_error(status, &bytes))) }
    }

    /// Reads the body of a [raw](Self::raw) response within the client's limits, and [charges](Self::charged_to) it.
    /// `method` and `path` are those of the request.
    ///
    /// # Errors
    /// If the body is too long, breaks off or does not fit in the budget.
    pub async fn read_response(&self, method: &Method, path: &str, body: Body) -> Result<Bytes, ClientError> {
        let budget = self.budget().unwrap_or_else(CallBudget::unlimited);
        // A write has taken effect, so its response must not be refused.
        let is_refusable = method.is_safe();
        let mut buffered = budget.reservation();
        let read = self.read_body(method, path, body, is_refusable.then_some(&mut buffered));
        let limit = self.options.request_timeout;
        let timed_out = |_| ClientError::Timeout { method: method.clone(), path: path.to_owned(), limit };
        let bytes = tokio::time::timeout(limit, read).await.map_err(timed_out)??;
        if let Some(decoded) = &self.decoded {
            let mut reservation = budget.reservation();
            if is_refusable {
                reservation.add_json(&bytes).await?;
            } else {
                reservation.add_json_unchecked(&bytes);
            }
            decoded.lock().merge(reservation);
        }
        Ok(bytes)
    }

    /// This avoids `http_body_util::Limited`, because the compiler cannot prove that its future is `Send` for every
    /// lifetime, which would affect every future that uses a client.
    async fn read_body(
        &self,
        method: &Method,
        path: &str,
        mut body: Body,
        mut reservation: Option<&mut Reservation>,
    ) -> Result<Bytes, ClientError> {
        let failed = |source| ClientError::Transport { method: method.clone(), path: path.to_owned(), source };
        let max_bytes = self.options.max_response_bytes;
        let mut buffer = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(failed)?.into_data() else { continue };
            if buffer.len() + data.len() > max_bytes {
                return Err(failed(ResponseTooLong(max_bytes).into()));
            }
            if let Some(reservation) = &mut reservation {
                reservation.add_bytes(data.len() as u64).await?;
            }
            buffer.extend_from_slice(&data);
        }
        Ok(buffer.freeze())
    }

    fn budget(&self) -> Option<CallBudget> {
        self.decoded.as_ref().map(|decoded| decoded.lock().budget().clone())
    }

    /// Sends a request and decodes the body of a successful response.
    pub(crate) async fn request_json<T: DeserializeOwned>(&self, request: &ApiRequest<'_>) -> Result<T, ClientError> {
        let bytes = self.request_bytes(request).await?;
        serde_json::from_slice(&bytes).map_err(|source| ClientError::Decode {
            method: request.method.clone(),
            path: request.path.clone(),
            source,
        })
    }
}

/// The source of a transport error for a response above [`ClientOptions::max_response_bytes`].
#[derive(Debug, thiserror::Error)]
#[error("the response is longer than {0} bytes")]
struct ResponseTooLong(usize);

/// Parses an error response, which is either a `Status` or arbitrary text from a proxy.
pub(crate) fn api_error(status: http::StatusCode, body: &[u8]) -> ApiError {
    const MAX_MESSAGE_CHARS: usize = 200;
    serde_json::from_slice::<Value>(body).ok().and_then(|value| ApiError::from_status(&value)).unwrap_or_else(|| {
        let text: String = String::from_utf8_lossy(body).trim().chars().take(MAX_MESSAGE_CHARS).collect();
        let reason = status.canonical_reason().unwrap_or("Unknown").replace(' ', "");
        ApiError::new(
            status.as_u16(),
            &reason,
            if text.is_empty() { format!("the server responded with {status}") } else { text },
        )
    })
}

#[cfg(test)]
mod tests;
