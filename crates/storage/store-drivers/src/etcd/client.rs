//! Connects to one etcd member, and classifies its errors.

use super::connection::Connection;
use super::messages::{ALL_KEYS, AuthenticateRequest, RangeRequest};
use crate::failover::{Connector, Failure};
use crate::tls;
use crate::url::{Endpoint, StoreUrl};
use async_trait::async_trait;
use std::error::Error as _;
use store::Error;
use tonic::transport::{Channel, ClientTlsConfig};
use tonic::{Code, Status};

/// The default of etcd's `--max-request-bytes`. etcd does not report the actual value.
const DEFAULT_MAX_REQUEST_BYTES: usize = 3 << 19;
/// The errors with which a member rejects a request before it proposes it to the cluster.
const NOT_PROPOSED: [&str; 3] = ["etcdserver: no leader", "etcdserver: too many requests", "raft proposal dropped"];

pub(super) struct EtcdConnector {
    credentials: Option<AuthenticateRequest>,
    tls: Option<ClientTlsConfig>,
    /// The key that is read to check a new connection.
    probe_key: Vec<u8>,
}

impl EtcdConnector {
    pub(super) fn new(url: &StoreUrl, probe_key: Vec<u8>) -> Result<Self, Error> {
        let credentials =
            url.user.clone().zip(url.password()?).map(|(name, password)| AuthenticateRequest { name, password });
        Ok(Self { credentials, tls: url.tls.as_ref().map(tls::etcd_config).transpose()?, probe_key })
    }

    /// Returns a channel that connects on its first request.
    fn channel(&self, endpoint: &Endpoint) -> Result<Channel, Failure> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut builder = Channel::from_shared(format!("{scheme}://{endpoint}"))
            .map_err(|error| Error::Failed(format!("invalid etcd endpoint {endpoint}: {error}")))?;
        if let Some(tls) = &self.tls {
            builder = builder
                .tls_config(tls.clone().domain_name(&endpoint.host))
                .map_err(|error| Failure::NotApplied(runtime::error_chain(&error)))?;
        }
        Ok(builder.connect_lazy())
    }
}

#[async_trait]
impl Connector for EtcdConnector {
    type Connection = Connection;

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let connection = Connection::new(self.channel(endpoint)?, self.credentials.clone()).await.map_err(classify)?;
        // A linearizable read succeeds only on a member that is in contact with a quorum.
        let probe = RangeRequest { count_only: true, ..RangeRequest::key(self.probe_key.clone()) };
        connection.range(probe).await.map_err(classify)?;
        Ok(connection)
    }
}

/// Checks that the user may read all keys. Otherwise the change feed would fail later, with no clear error.
pub(super) async fn check_access(connection: &Connection) -> Result<(), Failure> {
    // Revision 1 has no keys, and is usually compacted. etcd checks the permission first.
    let request =
        RangeRequest { key: ALL_KEYS.to_vec(), range_end: ALL_KEYS.to_vec(), limit: 0, revision: 1, count_only: true };
    match connection.range(request).await {
        Err(status) if status.code() == Code::PermissionDenied => {
            let hint = "run `etcdctl role grant-permission ROLE read '' --from-key`";
            Err(Error::Failed(format!("the etcd user must be allowed to read all keys; {hint}")).into())
        }
        Err(status) if !is_out_of_range(&status) => Err(classify(status)),
        _ => Ok(()),
    }
}

/// Whether a request named a compacted or future revision.
pub(super) fn is_out_of_range(status: &Status) -> bool {
    status.message().contains("mvcc: required revision")
}

pub(super) fn classify(status: Status) -> Failure {
    let causes = || std::iter::successors(status.source(), |&cause| cause.source());
    let message = match causes().last().map(ToString::to_string) {
        Some(cause) if cause != status.message() => format!("{}: {cause}", status.message()),
        _ => status.message().to_owned(),
    };
    if NOT_PROPOSED.contains(&status.message()) || causes().any(|cause| cause.is::<tonic::ConnectError>()) {
        return Failure::NotApplied(message);
    }
    match status.code() {
        Code::ResourceExhausted if message.contains("database space exceeded") => Error::OutOfSpace.into(),
        // A new session authenticates again.
        Code::InvalidArgument if message.contains("revision of auth store is old") => Failure::NotApplied(message),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::FailedPrecondition => {
            Error::Failed(format!("etcd rejected the request: {message}")).into()
        }
        _ => Failure::Interrupted(message),
    }
}

/// Like [`classify`], for a transaction of `bytes` bytes.
pub(super) fn classify_commit(status: Status, bytes: usize) -> Failure {
    let message = status.message();
    if message.contains("request is too large") || message.contains("message larger than max") {
        return Error::TooLarge { bytes, limit: DEFAULT_MAX_REQUEST_BYTES.min(bytes) }.into();
    }
    if message.contains("too many operations") {
        return Error::Invalid("it has too many operations for etcd; raise etcd's --max-txn-ops".to_owned()).into();
    }
    classify(status)
}
