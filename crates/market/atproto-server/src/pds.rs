//! The shared state and the routes of the PDS.

mod accounts;
mod auth;
mod blobs;
mod identity_api;
mod oauth;
mod password;
pub(crate) mod rate_limits;
mod read_api;
mod repository;
mod server_api;
mod sessions;
mod write_api;

pub use accounts::AccountState;

use crate::Options;
use crate::db::Db;
use crate::error::Result;
use crate::event_log::EventLog;
use crate::plc::Directory;
use atproto::{HttpClient, Url};
use axum::routing::{get, post};
use axum::{Router, middleware};
use runtime::Shutdown;
use std::sync::Arc;
use tokio::sync::Mutex;

pub(crate) struct Pds {
    pub(crate) url: Url,
    pub(crate) options: Options,
    pub(crate) http: HttpClient,
    pub(crate) directory: Directory,
    pub(crate) rate_limits: rate_limits::RateLimitCounters,
    db: Db,
    events: Arc<EventLog>,
    /// Serializes changes to accounts and repositories, so that concurrent writers do not see conflicts.
    write_lock: Mutex<()>,
    password_attempts: password::AttemptLimiter,
    session_lifetimes: parking_lot::Mutex<Option<sessions::SessionLifetimes>>,
    dpop: oauth::DpopVerifier,
    authorizations: oauth::Authorizations,
}

type PdsState = axum::extract::State<Arc<Pds>>;

impl Pds {
    pub(crate) async fn start(db: Db, url: Url, options: Options, shutdown: &Shutdown) -> Result<Arc<Self>> {
        let pds = Arc::new(Self {
            http: HttpClient::new(options.http.clone()),
            directory: Directory { db: db.clone() },
            events: EventLog::new(db.clone(), "pds", options.retained_events, shutdown),
            rate_limits: rate_limits::RateLimitCounters::new(),
            write_lock: Mutex::new(()),
            password_attempts: password::AttemptLimiter::default(),
            session_lifetimes: parking_lot::Mutex::default(),
            dpop: oauth::DpopVerifier::new(&url),
            authorizations: oauth::Authorizations::new(),
            db: db.clone(),
            url,
            options,
        });
        pds.update_did_documents().await?;
        let shutdown = shutdown.clone();
        runtime::spawn(async move { shutdown.unless_triggered(sessions::delete_expired_periodically(db)).await });
        Ok(pds)
    }

    /// The URL without a trailing slash, which is also the OAuth issuer.
    fn origin(&self) -> String {
        atproto::http::origin(&self.url)
    }
}

pub(crate) fn router(pds: Arc<Pds>) -> Router {
    let methods = [
        ("identity.resolveHandle", get(server_api::resolve_handle)),
        ("identity.signPlcOperation", post(identity_api::sign_operation)),
        ("identity.submitPlcOperation", post(identity_api::submit_operation)),
        ("repo.applyWrites", post(write_api::apply_writes)),
        ("repo.createRecord", post(write_api::create_record)),
        ("repo.deleteRecord", post(write_api::delete_record)),
        ("repo.describeRepo", get(read_api::describe_repo)),
        ("repo.getRecord", get(read_api::get_record)),
        ("repo.listRecords", get(read_api::list_records)),
        ("repo.putRecord", post(write_api::put_record)),
        ("repo.uploadBlob", post(blobs::upload)),
        ("server.createAccount", post(server_api::create_account)),
        ("server.createSession", post(server_api::create_session)),
        ("server.deleteSession", post(server_api::delete_session)),
        ("server.describeServer", get(server_api::describe_server)),
        ("server.getServiceAuth", get(server_api::get_service_auth)),
        ("server.getSession", get(server_api::get_session)),
        ("server.refreshSession", post(server_api::refresh_session)),
        ("sync.getBlob", get(blobs::download)),
        ("sync.getLatestCommit", get(read_api::get_latest_commit)),
        ("sync.getRecord", get(read_api::get_record_proof)),
        ("sync.getRepo", get(read_api::get_repo)),
        ("sync.getRepoStatus", get(read_api::get_repo_status)),
        ("sync.listBlobs", get(blobs::list)),
        ("sync.listRepos", get(read_api::list_repos)),
        ("sync.subscribeRepos", pds.events.route()),
    ];
    methods
        .into_iter()
        .fold(oauth::router(), |router, (name, route)| router.route(&format!("/xrpc/com.atproto.{name}"), route))
        .layer(middleware::from_fn_with_state(pds.clone(), rate_limits::limit_requests))
        .layer(middleware::map_response_with_state(pds.clone(), oauth::add_dpop_nonce))
        .with_state(pds)
}
