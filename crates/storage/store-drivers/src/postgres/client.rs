//! Connects to one PostgreSQL server, and classifies its errors.

use super::Parameters;
use crate::failover::{Connector, Failure};
use crate::url::{Endpoint, StoreUrl};
use crate::{Options, tls};
use async_trait::async_trait;
use deadpool_postgres::{ClientWrapper, Hook, HookError, Manager, Pool, PoolError};
use runtime::error_chain;
use std::future::poll_fn;
use std::sync::Arc;
use store::Error;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

pub(super) struct PostgresConnector {
    /// Everything but the host and the port.
    config: Config,
    /// Configures a new session. Poolers refuse or drop settings in the startup message.
    set_statements: Arc<str>,
    tls: MakeRustlsConnect,
    schema: String,
    pool_connections: usize,
    committed: Arc<Notify>,
}

/// The connections to one server.
pub(super) struct Connection {
    pool: Pool,
    /// Receives the notifications of commits, and runs the health checks.
    pub(super) listener: Client,
    _listener_task: AbortOnDrop,
}

struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl PostgresConnector {
    pub(super) fn new(url: &StoreUrl, options: &Options, committed: Arc<Notify>) -> Result<Self, Error> {
        let timeout_ms = options.request_timeout.as_millis();
        let settings = [
            format!("search_path=\"{}\"", url.namespace),
            // After it gets the lock, `store_commit` must see the previous writer's rows.
            "default_transaction_isolation='read committed'".to_owned(),
            format!("statement_timeout={timeout_ms}"),
            format!("tcp_user_timeout={timeout_ms}"),
            // A plan that was cached while the table was small must still use the indexes when it is large.
            "enable_seqscan=off".to_owned(),
            "enable_bitmapscan=off".to_owned(),
            // The cost penalty of the two settings above would otherwise trigger JIT compilation.
            "jit=off".to_owned(),
        ];
        let mut config = Config::new();
        config
            .user(url.user.clone().unwrap_or_default())
            .dbname(&url.database)
            .application_name(url.application_name.as_deref().unwrap_or("socialweb-computer"))
            .channel_binding(url.channel_binding)
            .ssl_mode(if url.tls.is_some() { SslMode::Require } else { SslMode::Disable })
            // A standby would serve stale reads.
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .tcp_user_timeout(options.request_timeout);
        if let Some(password) = url.password()? {
            config.password(password);
        }
        let tls = MakeRustlsConnect::new(url.tls.as_ref().map_or_else(tls::unused_config, tls::rustls_config)?);
        let pool_connections = options.pool_connections.max(1);
        let set_statements = settings.map(|setting| format!("SET {setting};")).concat().into();
        Ok(Self { config, set_statements, tls, schema: url.namespace.clone(), pool_connections, committed })
    }
}

#[async_trait]
impl Connector for PostgresConnector {
    type Connection = Connection;

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let mut config = self.config.clone();
        config.host(&endpoint.host).port(endpoint.port);
        let (listener, mut connection) = config.connect(self.tls.clone()).await.map_err(classify)?;
        let committed = self.committed.clone();
        let listener_task = AbortOnDrop(runtime::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if matches!(message, AsyncMessage::Notification(_)) {
                    committed.notify_waiters();
                }
            }
        }));
        listener
            .batch_execute(&format!("{} LISTEN \"{}\"", self.set_statements, self.schema))
            .await
            .map_err(classify)?;
        // Notifications were lost while there was no connection.
        self.committed.notify_waiters();
        let set_statements = self.set_statements.clone();
        let configure = Hook::async_fn(move |client: &mut ClientWrapper, _| {
            let set_statements = set_statements.clone();
            Box::pin(async move { client.batch_execute(&set_statements).await.map_err(HookError::Backend) })
        });
        let pool = Pool::builder(Manager::new(config, self.tls.clone()))
            .post_create(configure)
            .max_size(self.pool_connections)
            .build()
            .expect("a pool without timeouts needs no runtime");
        Ok(Connection { pool, listener, _listener_task: listener_task })
    }
}

impl Connection {
    /// Runs one statement in its own transaction.
    pub(super) async fn query(&self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<Row>, Failure> {
        let before_sending = |error| match classify(error) {
            Failure::Interrupted(cause) => Failure::NotApplied(cause),
            failure => failure,
        };
        let client = self.pool.get().await.map_err(|error| match error {
            PoolError::Backend(error) | PoolError::PostCreateHook(HookError::Backend(error)) => before_sending(error),
            error => Failure::NotApplied(error.to_string()),
        })?;
        let statement = client.prepare_cached(sql).await.map_err(before_sending)?;
        client.query(&statement, parameters).await.map_err(classify)
    }
}

pub(super) fn classify(error: tokio_postgres::Error) -> Failure {
    let Some(cause) = error.as_db_error() else { return Failure::Interrupted(error_chain(&error).to_string()) };
    let message = cause.message().to_owned();
    let rejected = || Error::Failed(format!("PostgreSQL rejected the request: {message}")).into();
    let class = cause.code().code().get(..2).unwrap_or_default();
    match cause.code() {
        // Invalid credentials, or an unknown database.
        _ if matches!(class, "28" | "3D") => rejected(),
        // The session has ended, possibly after the commit. An `ERROR` always rolls the statement back.
        _ if cause.parsed_severity() != Some(Severity::Error) => Failure::Interrupted(message),
        &SqlState::DISK_FULL => Error::OutOfSpace.into(),
        &SqlState::QUERY_CANCELED => Error::Unavailable(message).into(),
        &SqlState::READ_ONLY_SQL_TRANSACTION | &SqlState::T_R_DEADLOCK_DETECTED => Failure::NotApplied(message),
        _ => rejected(),
    }
}
