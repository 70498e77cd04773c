//! Distinguishes an absent record from an account that has moved to another PDS or is no longer active.
//!
//! The reference PDS forwards `getRecord` for an account that it does not serve to an AppView. The response is a plain
//! HTTP 400 if the account is inactive, and `RecordNotFound` if it is active on another PDS.

use super::Network;
use crate::call_error::CallError;
use crate::{ErrorKind, Result, unavailable};
use atproto::xrpc::{self, Call};
use atproto::{Did, ResolveError, Url};
use serde::Deserialize;

const MAX_RESPONSE_BYTES: usize = 4 << 10;

/// The state of an account, according to the PDS that its current DID document names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountStatus {
    /// The PDS serves the account, or does not implement `getRepoStatus`.
    Active,
    /// The owner has deactivated the account.
    Deactivated,
    /// The PDS's operator has banned or suspended the account.
    TakenDown,
    /// The PDS has deleted the account. The DID still exists.
    Deleted,
    /// The DID has been deleted.
    Tombstoned,
}

impl AccountStatus {
    /// Fails with `Forbidden` unless the account is active.
    pub(super) fn check(self, did: &Did) -> Result<()> {
        let state = match self {
            Self::Active => return Ok(()),
            Self::Deactivated => "deactivated",
            Self::TakenDown => "taken down",
            Self::Deleted | Self::Tombstoned => "deleted",
        };
        Err(ErrorKind::Forbidden.error(format!("the PDS of {did} reports that the account is {state}")))
    }
}

impl Network {
    /// Looks up the DID again, and asks its PDS whether the account is active. An outage is `Unavailable`.
    pub async fn account_status(&self, did: &Did) -> Result<AccountStatus> {
        Box::pin(self.read_account_status(did)).await.map_err(CallError::into_error)
    }

    pub(super) async fn read_account_status(&self, did: &Did) -> Result<AccountStatus, CallError> {
        let document = match self.resolver.refresh_did(did).await {
            Err(ResolveError::Tombstoned(_)) => return Ok(AccountStatus::Tombstoned),
            result => result.map_err(unavailable)?,
        };
        let pds = document.pds().ok_or_else(|| ErrorKind::Unavailable.error(format!("{did} names no PDS")))?;
        self.repo_status(pds, did).await
    }

    async fn repo_status(&self, pds: Url, did: &Did) -> Result<AccountStatus, CallError> {
        #[derive(Deserialize)]
        struct Output {
            active: bool,
            status: Option<String>,
        }
        let call = Call::query("com.atproto.sync.getRepoStatus").param("did", did);
        let client = xrpc::Client::new(self.resolver.http().clone(), pds);
        match client.call::<Output>(&call.max_response_bytes(MAX_RESPONSE_BYTES)).await {
            Ok(Output { active: true, .. }) => Ok(AccountStatus::Active),
            Ok(Output { status, .. }) => match status.as_deref() {
                Some("deactivated") | None => Ok(AccountStatus::Deactivated),
                Some("takendown" | "suspended") => Ok(AccountStatus::TakenDown),
                Some("deleted") => Ok(AccountStatus::Deleted),
                // `desynchronized` and `throttled` describe a problem of the server.
                Some(_) => Err(ErrorKind::Unavailable
                    .error(format!("the PDS of {did} does not serve it at the moment"))
                    .into()),
            },
            Err(error) if error.name() == Some("RepoNotFound") => Ok(AccountStatus::Deleted),
            Err(xrpc::Error::Status { status, .. }) if matches!(status.as_u16(), 400 | 401 | 404 | 501) => {
                Ok(AccountStatus::Active)
            }
            Err(error) => Err(CallError::new(error, |error| {
                ErrorKind::Unavailable.error(format!("cannot read the status of {did}: {error}"))
            })),
        }
    }
}
