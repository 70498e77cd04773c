//! Serves the [calls](super::calls) of commands.

use super::account::Account;
use super::calls::{Call, Servers, Status};
use api::account::{workspace_name, workspace_path};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use controller_runtime::{Body, LogicalClusters};
use http::header;
use http_body_util::{BodyExt, Full};
use rental::{ErrorKind, Rentals};
use serde_json::{Value, json};
use server_base::kubeconfig;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MAX_CALL_BYTES: usize = 4 << 20;
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Gets its state after the API server is built, because the rentals are stored in that server.
#[derive(Default)]
pub(super) struct CallHandler(OnceLock<Running>);

impl CallHandler {
    pub(super) fn start(&self, running: Running) {
        self.0.get_or_init(|| running);
    }
}

#[async_trait]
impl ConnectHandler for CallHandler {
    async fn connect(
        &self,
        _: &RequestContext,
        _workspace: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        if request.method() != http::Method::POST {
            return Err(ApiError::bad_request("this subresource accepts only POST"));
        }
        let running = self.0.get().ok_or_else(|| ApiError::unavailable("the requester is starting"))?;
        let body = axum::body::to_bytes(axum::body::Body::new(request.into_body()), MAX_CALL_BYTES).await;
        let body = body.map_err(|error| ApiError::bad_request(error.to_string()))?;
        // Serde's message could quote a secret.
        let call = serde_json::from_slice(&body).map_err(|_| {
            ApiError::bad_request("the requester does not know this call; upgrade it to the release of the command")
        })?;
        let output = running.answer(call).await;
        let body = Full::from(json!(output).to_string()).map_err(|never| match never {}).boxed_unsync();
        http::Response::builder()
            .header(header::CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(ApiError::internal)
    }
}

pub(super) struct Running {
    pub(super) account: Account,
    /// The logical cluster of the account's workspace.
    pub(super) account_id: String,
    pub(super) rentals: Rentals,
    pub(super) servers: Servers,
    pub(super) server: apiserver::Server,
    pub(super) api_url: String,
}

impl Running {
    async fn answer(&self, call: Call) -> rental::Result<Value> {
        let rentals = &self.rentals;
        let did = self.account.did();
        Ok(match call {
            Call::Status => json!(self.status().await),
            Call::Servers => json!(self.servers),
            Call::Kubeconfig { lifetime_seconds } => self.kubeconfig(lifetime_seconds).await?.into(),
            Call::Request { request, secrets } => {
                self.account.check_access().await?;
                json!(rentals.request(did, *request, secrets).await?)
            }
            Call::List => json!(rentals.list(did)),
            Call::Get { name } => json!(rentals.get(did, &name)),
            Call::Poll { seen } => {
                let change = rentals.wait_for(&seen.id, |current| *current != *seen);
                json!(tokio::time::timeout(POLL_TIMEOUT, change).await.unwrap_or_else(|_| rentals.by_id(&seen.id)))
            }
            Call::Release { id } => rentals.release(&id).await?.into(),
            Call::SetExpiry { id, time } => rentals.renew(&id, Some(time)).await?.into(),
            Call::StartService { id, service } => {
                rentals.start_service(&id, service).await?;
                json!(rentals.by_id(&id))
            }
            Call::SshKey { id } => rentals.ssh_key(&id).await?.expose().into(),
            Call::ConnectTunnel { id, tag, sdp, stun_server } => {
                rentals.connect_tunnel(&id, &tag, sdp, stun_server).await?.into()
            }
        })
    }

    async fn status(&self) -> Status {
        let account = &self.account;
        Status {
            did: account.did().clone(),
            problem: account.check_access().await.err().map(|error| error.message),
            sign_in_url: account.page.as_ref().map(|page| page.url().clone()),
            sign_in_expires_at: account.session_end().await,
            sign_ins: account.sign_ins.load(Ordering::SeqCst),
            vms: self.rentals.list(account.did()).iter().filter(|rental| rental.is_active()).count(),
        }
    }

    /// Issues the same credential as a gateway does, so that the same objects are writable.
    async fn kubeconfig(&self, lifetime_seconds: u32) -> rental::Result<String> {
        let did = self.account.did().as_str();
        let lifetime = Some(Duration::from_secs(lifetime_seconds.into()));
        let issued = self.server.accounts().issue_certificate(&self.account_id, did, lifetime, "requester").await;
        let (credential, _) = issued.map_err(|error| ErrorKind::Unavailable.error(error))?;
        let url = format!("{}/clusters/{}", self.api_url, workspace_path(&workspace_name(did)));
        Ok(kubeconfig::render(
            "requester",
            &url,
            &self.server.administration().certificate_authority(),
            did,
            &credential,
        ))
    }
}
