//! The methods that read and change the versioned secrets in a cluster's vault.
//!
//! A cluster's owner and its editors can call them, also while the cluster is stopped.

use crate::cluster::{ClusterName, check_not_draining};
use crate::methods::Call;
use crate::{Error, ErrorKind, Result};
use api::Cluster;
use async_trait::async_trait;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use vault::clusters::methods::Request;

/// The component that keeps the vaults of clusters.
#[async_trait]
pub trait Secrets: Send + Sync + 'static {
    /// Runs a method for `user`, who owns or edits `cluster`, and returns its output.
    async fn call(&self, user: &str, cluster: &Cluster, request: Request) -> Result<Value>;
}

impl std::fmt::Debug for dyn Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secrets")
    }
}

/// Defines the handler of each method.
macro_rules! handlers {
    ($($name:ident => $variant:ident,)*) => {
        $(pub(crate) async fn $name(call: Call) -> Result<Value> {
            run(call, Request::$variant).await
        })*
    };
}

handlers! {
    list => ListSecrets,
    get => GetSecret,
    history => GetSecretHistory,
    put => PutSecret,
    rollback => RollbackSecret,
    delete => DeleteSecret,
    undelete => UndeleteSecret,
    destroy => DestroySecret,
    purge => PurgeSecret,
}

async fn run<T: DeserializeOwned>(Call { caller, input }: Call, method: fn(T) -> Request) -> Result<Value> {
    #[derive(Deserialize)]
    struct Target {
        cluster: ClusterName,
    }
    let missing = || ErrorKind::MethodNotImplemented.with("this gateway has no vaults");
    let secrets = caller.gateway.options.secrets.as_ref().ok_or_else(missing)?;
    let name = input.parse::<Target>()?.cluster;
    let request = method(input.parse()?);
    let cluster = caller.cluster(&name).await?;
    check_not_draining(&cluster)?;
    secrets.call(caller.user().as_str(), &cluster, request).await
}

impl From<vault::clusters::Error> for Error {
    fn from(error: vault::clusters::Error) -> Self {
        use vault::clusters::Error::{Conflict, Invalid, NotFound, QuotaExceeded, TooManySecrets, Vault};
        match error {
            Invalid(_) => Self::invalid(error),
            NotFound(_) => ErrorKind::SecretNotFound.with(error),
            Conflict(_) => ErrorKind::Conflict.with(error),
            TooManySecrets | QuotaExceeded { .. } => ErrorKind::Forbidden.with(error),
            Vault(error) => error.into(),
            _ => Self::internal(error),
        }
    }
}
