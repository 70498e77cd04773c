//! Sends requests to one of several endpoints, with timeouts and retries.
//!
//! All requests share one session. When it fails, it is discarded and the next endpoint is tried.

use crate::Options;
use crate::url::Endpoint;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use runtime::Shutdown;
use std::sync::Arc;
use std::time::Duration;
use store::Error;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Why one attempt failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The endpoint is unusable, and certainly did not apply the request.
    NotApplied(String),
    /// The endpoint is unusable, and may have applied the request.
    Interrupted(String),
    /// A retry would fail too.
    Rejected(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Rejected(error)
    }
}

/// Determines a request's timeout, and whether it may be repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A cheap read. If it is slow, the endpoint is replaced.
    HealthCheck,
    /// A read, or a write that is safe to repeat.
    Idempotent,
    /// A write that must be applied at most once.
    Commit,
}

/// Opens connections to a database.
#[async_trait]
pub(crate) trait Connector: Send + Sync + 'static {
    type Connection: Send + Sync + 'static;

    /// Connects to `endpoint`, and checks that it can serve requests.
    async fn connect(&self, endpoint: &Endpoint) -> Result<Self::Connection, Failure>;
}

/// The connection to one endpoint.
pub(crate) struct Session<T> {
    pub(crate) connection: T,
    endpoint: Endpoint,
    /// Triggered when the session has failed, so that other requests stop waiting for it.
    pub(crate) discarded: Shutdown,
}

pub(crate) struct Failover<C: Connector> {
    connector: C,
    endpoints: Vec<Endpoint>,
    request_timeout: Duration,
    health_timeout: Duration,
    /// Held while connecting, so that only one caller does.
    state: Mutex<State<C::Connection>>,
}

struct State<T> {
    session: Option<Arc<Session<T>>>,
    next_endpoint: usize,
}

impl<C: Connector> Failover<C> {
    pub(crate) fn new(connector: C, endpoints: Vec<Endpoint>, options: &Options) -> Self {
        // Without another endpoint, giving up on a slow one early would only add load.
        let health_timeout = if endpoints.len() > 1 { options.failover_timeout } else { options.request_timeout / 2 };
        let state = Mutex::new(State { session: None, next_endpoint: 0 });
        Self { connector, endpoints, request_timeout: options.request_timeout, health_timeout, state }
    }

    /// Calls `request` until it succeeds, is rejected, cannot be repeated safely, or times out.
    pub(crate) async fn call<'a, T>(
        &self,
        kind: Kind,
        request: impl Fn(Arc<Session<C::Connection>>) -> BoxFuture<'a, Result<T, Failure>>,
    ) -> Result<T, Error> {
        let mut last_cause = None;
        let attempts = async {
            let mut delay = INITIAL_RETRY_DELAY;
            loop {
                let result = match self.session().await {
                    Ok(session) => self.attempt(kind, &session, request(session.clone())).await,
                    Err(failure) => Err(failure),
                };
                match result {
                    Ok(value) => return Ok(value),
                    Err(Failure::Rejected(error)) => return Err(error),
                    Err(Failure::Interrupted(cause)) if kind == Kind::Commit => return Err(unavailable(kind, &cause)),
                    Err(Failure::Interrupted(cause) | Failure::NotApplied(cause)) => last_cause = Some(cause),
                }
                sleep(delay).await;
                delay = MAX_RETRY_DELAY.min(delay * 2);
            }
        };
        match timeout(self.request_timeout, attempts).await {
            Ok(result) => result,
            Err(_) => Err(unavailable(kind, &last_cause.unwrap_or_else(|| no_response(self.request_timeout)))),
        }
    }

    async fn attempt<T>(
        &self,
        kind: Kind,
        session: &Session<C::Connection>,
        request: BoxFuture<'_, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let give_up = async {
            if kind == Kind::HealthCheck {
                session.discarded.unless_triggered(sleep(self.health_timeout)).await;
            } else {
                session.discarded.unless_triggered(std::future::pending::<()>()).await;
            }
            if kind == Kind::Commit {
                // The endpoint may only be slow, and its response is the only way to learn the outcome.
                sleep(self.health_timeout).await;
            }
        };
        let mut result = tokio::select! {
            biased;
            result = request => result,
            () = give_up => Err(Failure::Interrupted("no response".to_owned())),
        };
        if let Err(Failure::Interrupted(cause) | Failure::NotApplied(cause)) = &mut result {
            *cause = format!("{}: {cause}", session.endpoint);
            if !session.discarded.is_triggered() {
                tracing::warn!(cause, "lost the connection to the store; reconnecting");
                session.discarded.trigger();
            }
        }
        result
    }

    /// Returns the current session, or connects to the next endpoint.
    async fn session(&self) -> Result<Arc<Session<C::Connection>>, Failure> {
        let mut state = self.state.lock().await;
        state.session.take_if(|session| session.discarded.is_triggered());
        if let Some(session) = &state.session {
            return Ok(session.clone());
        }
        let endpoint = self.endpoints[state.next_endpoint].clone();
        state.next_endpoint = (state.next_endpoint + 1) % self.endpoints.len();
        let result = timeout(self.health_timeout, self.connector.connect(&endpoint)).await;
        match result.unwrap_or_else(|_| Err(Failure::NotApplied(no_response(self.health_timeout)))) {
            Ok(connection) => {
                tracing::debug!(%endpoint, "connected to the store");
                let session = Session { connection, endpoint, discarded: Shutdown::new() };
                Ok(state.session.insert(Arc::new(session)).clone())
            }
            Err(Failure::Interrupted(cause) | Failure::NotApplied(cause)) => {
                Err(Failure::NotApplied(format!("cannot connect to {endpoint}: {cause}")))
            }
            Err(rejected) => Err(rejected),
        }
    }
}

pub(crate) fn no_response(waited: Duration) -> String {
    format!("no response within {waited:?}")
}

pub(crate) fn unavailable(kind: Kind, cause: &str) -> Error {
    let outcome = if kind == Kind::Commit { "; the transaction may or may not have been applied" } else { "" };
    Error::Unavailable(format!("{cause}{outcome}"))
}
