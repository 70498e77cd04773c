//! Connects to one PostgreSQL server, and classifies its errors.

use super::Parameters;
use crate::failover::{Connector, Failure};
use crate::url::{Endpoint, StoreUrl};
use crate::{Options, tls};
use async_trait::async_trait;
use deadpool_postgres::{ClientWrapper, Hook, HookError, Manager, Object, Pool, PoolError, QueueMode};
use runtime::error_chain;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use store::Error;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Row, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How often a request tries to get a connection while the server refuses further ones.
const CONNECTION_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Keeps the pool's unused connections open through firewalls.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// Otherwise PostgreSQL plans each read of a range again, which costs more than a short read. Version 11 lacks the setting.
const REUSE_PLANS: &str =
    "SELECT set_config(name, 'force_generic_plan', false) FROM pg_settings WHERE name = 'plan_cache_mode';";
const TRANSACTION_POOLER: &str = "the URL leads to a pooler in transaction mode, which keeps neither session settings nor \
                                  LISTEN; use the provider's direct URL, or a pooler in session mode";
/// The text that identifies a rejected certificate in an error, and its fix.
const CERTIFICATE_FIXES: [(&[&str], &str); 2] = [
    (
        &["UnknownIssuer", "BadSignature"],
        "download the CA certificate of the database, and add sslrootcert=FILE to the URL",
    ),
    (
        &["not valid for name", "NotValidForName"],
        "use a host name that the certificate has, or add sslmode=verify-ca&sslrootcert=FILE with the database's own CA",
    ),
];

pub(super) struct PostgresConnector {
    /// Everything but the host and the port.
    config: Config,
    /// Configures a new session. Poolers refuse or drop settings in the startup message.
    set_statements: Arc<str>,
    tls: MakeRustlsConnect,
    /// Subscribes to the notifications of commits. It is empty without a change feed.
    listen_statement: String,
    pub(super) pool_connections: usize,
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
            .keepalives_idle(KEEPALIVE_INTERVAL)
            .tcp_user_timeout(options.request_timeout);
        if let Some(password) = url.password()? {
            config.password(password);
        }
        let tls = MakeRustlsConnect::new(match &url.tls {
            None => tls::unused_config()?,
            Some(files) if url.verifies_only_ca => tls::verify_ca_config(files)?,
            Some(files) => tls::rustls_config(files)?,
        });
        let pool_connections = url.pool_size.unwrap_or(options.pool_connections).max(1);
        let assignments = settings.map(|setting| format!("SET {setting};")).concat();
        let set_statements = format!("{assignments}{REUSE_PLANS}").into();
        let listen_statement = if url.has_feed { format!("LISTEN \"{}\"", url.namespace) } else { String::new() };
        Ok(Self { config, set_statements, tls, listen_statement, pool_connections, committed })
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
            .batch_execute(&format!("{} {}", self.set_statements, self.listen_statement))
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
            // The server process that ran the last statement is still in the CPU's caches.
            .queue_mode(QueueMode::Lifo)
            .max_size(self.pool_connections)
            .build()
            .expect("a pool without timeouts needs no runtime");
        Ok(Connection { pool, listener, _listener_task: listener_task })
    }
}

impl Connection {
    /// Runs one statement in its own transaction.
    pub(super) async fn query(&self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<Row>, Failure> {
        let client = self.pooled_client().await?;
        let statement = client.prepare_cached(sql).await.map_err(before_sending)?;
        client.query(&statement, parameters).await.map_err(classify)
    }

    /// Fails unless each of two connections has a server process of its own. A pooler in transaction mode either gives
    /// both the process that was used last, or rotates through its processes.
    pub(super) async fn require_sessions(&self) -> Result<(), Failure> {
        let pooled = self.pooled_client().await?;
        let listener_process = backend_process(&self.listener).await?;
        for _ in 0..2 {
            if backend_process(&self.listener).await? != listener_process
                || backend_process(&pooled).await? == listener_process
            {
                return Err(Error::Failed(TRANSACTION_POOLER.to_owned()).into());
            }
        }
        Ok(())
    }

    /// Takes a connection from the pool. At the server's limit of connections, it waits for one that the pool has.
    async fn pooled_client(&self) -> Result<Object, Failure> {
        loop {
            match self.pool.get().await {
                Ok(client) => return Ok(client),
                Err(PoolError::Backend(error) | PoolError::PostCreateHook(HookError::Backend(error))) => {
                    // Poolers report their limits with other codes than PostgreSQL does.
                    let is_refused = error.as_db_error().is_some();
                    match before_sending(error) {
                        Failure::NotApplied(cause) if is_refused && self.pool.status().size > 0 => {
                            tracing::debug!(
                                cause,
                                "PostgreSQL refuses another connection; waiting for one in the pool"
                            );
                        }
                        failure => return Err(failure),
                    }
                }
                Err(error) => return Err(Failure::NotApplied(error.to_string())),
            }
            tokio::time::sleep(CONNECTION_RETRY_INTERVAL).await;
        }
    }
}

/// Returns the ID of the server process that runs a statement. It prepares none, because some poolers cannot.
async fn backend_process(client: &Client) -> Result<Option<String>, Failure> {
    let messages = client.simple_query("SELECT pg_backend_pid()").await.map_err(classify)?;
    Ok(messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}

fn before_sending(error: tokio_postgres::Error) -> Failure {
    match classify(error) {
        Failure::Interrupted(cause) => Failure::NotApplied(cause),
        failure => failure,
    }
}

fn with_fix(cause: String) -> String {
    match CERTIFICATE_FIXES.iter().find(|(signs, _)| signs.iter().any(|sign| cause.contains(sign))) {
        Some((_, fix)) => format!("{cause}; {fix}"),
        None => cause,
    }
}

pub(super) fn classify(error: tokio_postgres::Error) -> Failure {
    let Some(cause) = error.as_db_error() else {
        return Failure::Interrupted(with_fix(error_chain(&error).to_string()));
    };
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
