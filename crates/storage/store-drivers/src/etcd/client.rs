//! Connects to one etcd member, and classifies its errors.

use crate::failover::{Connector, Failure};
use crate::tls;
use crate::url::{Endpoint, StoreUrl};
use async_trait::async_trait;
use etcd_client::{Client, ConnectOptions, GetOptions, KvClient, TlsOptions, WatchClient};
use std::error::Error as _;
use store::Error;
use tonic::Code;

/// The largest message that etcd sends. tonic's default of 4 MiB is less than a page of entries.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;
/// The default of etcd's `--max-request-bytes`. etcd does not report the actual value.
const DEFAULT_MAX_REQUEST_BYTES: usize = 3 << 19;
/// The errors with which a member rejects a request before it proposes it to the cluster.
const NOT_PROPOSED: [&str; 3] = ["etcdserver: no leader", "etcdserver: too many requests", "raft proposal dropped"];

pub(super) struct EtcdConnector {
    options: ConnectOptions,
    tls: Option<TlsOptions>,
    /// The key that is read to check a new connection.
    probe_key: Vec<u8>,
}

pub(super) struct Connection {
    pub(super) kv: KvClient,
    pub(super) watch: WatchClient,
    /// Owns the channel's list of endpoints.
    _client: Client,
}

impl EtcdConnector {
    pub(super) fn new(url: &StoreUrl, probe_key: Vec<u8>) -> Result<Self, Error> {
        // A member that is cut off from the leader then fails requests and watches instead of blocking them.
        let mut options = ConnectOptions::new().with_require_leader(true).with_auto_token_refresh(true);
        if let (Some(user), Some(password)) = (&url.user, url.password()?) {
            options = options.with_user(user, password);
        }
        Ok(Self { options, tls: url.tls.as_ref().map(tls::etcd_config).transpose()?, probe_key })
    }
}

#[async_trait]
impl Connector for EtcdConnector {
    type Connection = Connection;

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let (scheme, options) = match &self.tls {
            Some(tls) => ("https", self.options.clone().with_tls(tls.clone().domain_name(&endpoint.host))),
            None => ("http", self.options.clone()),
        };
        let client = Client::connect([format!("{scheme}://{endpoint}")], Some(options)).await.map_err(classify)?;
        let mut kv = client.kv_client().max_decoding_message_size(MAX_RESPONSE_BYTES);
        // A linearizable read succeeds only on a member that is in contact with a quorum.
        kv.get(self.probe_key.clone(), Some(GetOptions::new().with_count_only())).await.map_err(classify)?;
        let watch = client.watch_client().max_decoding_message_size(MAX_RESPONSE_BYTES);
        Ok(Connection { kv, watch, _client: client })
    }
}

impl Connection {
    /// Checks that the user may read all keys. Otherwise the change feed would fail later, with no clear error.
    pub(super) async fn check_access(&self) -> Result<(), Failure> {
        // Revision 1 has no keys, and is usually compacted. etcd checks the permission first.
        let options = GetOptions::new().with_all_keys().with_count_only().with_revision(1);
        match self.kv.clone().get("", Some(options)).await {
            Err(etcd_client::Error::GRpcStatus(status)) if status.code() == Code::PermissionDenied => {
                let hint = "run `etcdctl role grant-permission ROLE read '' --from-key`";
                Err(Error::Failed(format!("the etcd user must be allowed to read all keys; {hint}")).into())
            }
            Err(error) if !is_out_of_range(&error) => Err(classify(error)),
            _ => Ok(()),
        }
    }
}

/// Whether a request named a compacted or future revision.
pub(super) fn is_out_of_range(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains("mvcc: required revision"))
}

pub(super) fn classify(error: etcd_client::Error) -> Failure {
    let status = match error {
        etcd_client::Error::GRpcStatus(status) => status,
        etcd_client::Error::InvalidArgs(_) | etcd_client::Error::InvalidUri(_) => {
            return Error::Failed(format!("etcd: {error}")).into();
        }
        error => return Failure::Interrupted(error.to_string()),
    };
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
pub(super) fn classify_commit(error: etcd_client::Error, bytes: usize) -> Failure {
    if let etcd_client::Error::GRpcStatus(status) = &error {
        let message = status.message();
        if message.contains("request is too large") || message.contains("message larger than max") {
            return Error::TooLarge { bytes, limit: DEFAULT_MAX_REQUEST_BYTES.min(bytes) }.into();
        }
        if message.contains("too many operations") {
            return Error::Invalid("it has too many operations for etcd; raise etcd's --max-txn-ops".to_owned()).into();
        }
    }
    classify(error)
}
