//! The states in which an account keeps its DID but is not served, with the reference PDS's responses for each.

use super::{StoredAccount, account_key, credentials_key, handle_key};
use crate::db::Batch;
use crate::error::{Error, Result};
use crate::pds::Pds;
use crate::pds::repository::repo_prefix;
use crate::plc::{Change, DidData, Operation};
use atproto::Did;
use atproto::event_stream::Frame;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The state of an account on its PDS. None of them deletes the DID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AccountState {
    /// The repository is served.
    #[default]
    Active,
    /// The owner has deactivated the account. It can sign in, but its repository cannot be read or written.
    Deactivated,
    /// The operator has banned the account. Unlike a deactivated one, it cannot sign in.
    TakenDown,
    /// The PDS responds as if it had never hosted the account.
    Deleted,
    /// Like `Deactivated`, but `getRecord` returns `RecordNotFound`. The reference PDS forwards such a read to an
    /// AppView, which responds in this way while the account is active on another PDS.
    Migrated,
}

impl AccountState {
    /// Returns the `status` of an account that is not active.
    pub(super) fn status(self) -> Option<&'static str> {
        match self {
            Self::Active => None,
            Self::Deactivated | Self::Migrated => Some("deactivated"),
            Self::TakenDown => Some("takendown"),
            Self::Deleted => Some("deleted"),
        }
    }

    /// Checks that `com.atproto.repo.getRecord` may read the repository.
    pub(in crate::pds) fn check_record_read(self) -> Result<()> {
        match self {
            Self::Active => Ok(()),
            Self::Migrated => Err(Error::bad_request("RecordNotFound", "the record does not exist")),
            _ => Err(Error::invalid("the repository is not available")),
        }
    }

    /// Checks that the other public methods may read the repository.
    pub(in crate::pds) fn check_read(self, did: &Did) -> Result<()> {
        match self {
            Self::Active => Ok(()),
            Self::Deactivated | Self::Migrated => {
                Err(Error::bad_request("RepoDeactivated", format!("{did} is deactivated")))
            }
            Self::TakenDown => Err(Error::bad_request("RepoTakendown", format!("{did} is taken down"))),
            Self::Deleted => Err(Error::repo_not_found(did)),
        }
    }

    pub(super) fn check_sign_in(self) -> Result<()> {
        if self == Self::TakenDown {
            return Err(Error::new(StatusCode::UNAUTHORIZED, "AccountTakedown", "the account is taken down"));
        }
        Ok(())
    }

    pub(in crate::pds) fn check_write(self) -> Result<()> {
        self.check_sign_in()?;
        if self != Self::Active {
            return Err(Error::new(StatusCode::UNAUTHORIZED, "AccountDeactivated", "the account is deactivated"));
        }
        Ok(())
    }
}

impl Pds {
    pub(crate) async fn set_account_state(&self, did: &Did, state: AccountState) -> Result<()> {
        let _lock = self.write_lock.lock().await;
        let mut batch = Batch::default();
        let account: Option<StoredAccount> = self.db.get_for_update(&mut batch, &account_key(did)).await?;
        let mut account = account.filter(|account| account.active).ok_or_else(|| Error::repo_not_found(did))?;
        account.state = state;
        batch.put(&account_key(did), &account)?;
        self.events.commit(batch, vec![Frame::message("#account", &account.status())?]).await
    }

    /// Copies an account to `target`, and points its DID at that PDS in the directories of both.
    pub(crate) async fn migrate_account(&self, did: &Did, target: &Self) -> Result<()> {
        let account = self.account(&did.clone().into()).await?;
        if target.db.get::<Did>(&handle_key(&account.handle)).await?.is_some() {
            return Err(Error::bad_request("HandleNotAvailable", "the other PDS already has this handle"));
        }
        // This stops further writes, so the copy is complete.
        self.set_account_state(did, AccountState::Migrated).await?;
        let account = StoredAccount { state: AccountState::Active, ..self.account(&did.clone().into()).await? };
        let credentials = self.credentials(did).await?;
        let last = self.directory.last_operation(did).await?;
        let current = last.data().ok_or_else(|| Error::repo_not_found(did))?;
        let services = target.did_data(&account.handle, &credentials).services;
        let change = Change::Set(DidData { services, ..current.clone() });
        let identity_event = || Frame::message("#identity", &json!({"did": did, "handle": account.handle}));
        let mut batch = Batch::default();
        self.directory.append(&mut batch, did, Operation::sign(change, Some(&last), &credentials.rotation_key)).await?;
        self.events.commit(batch, vec![identity_event()?]).await?;

        let mut copy = Batch::default();
        self.directory.copy_log(&mut copy, did).await?;
        copy.put(&account_key(did), &account)?;
        copy.put(&handle_key(&account.handle), did)?;
        copy.put(&credentials_key(did), &credentials)?;
        let prefix = repo_prefix(did);
        for (key, value) in self.db.page_bytes(&prefix, "", usize::MAX).await? {
            copy.put_bytes(&format!("{prefix}{key}"), value);
        }
        target.events.commit(copy, vec![identity_event()?, Frame::message("#account", &account.status())?]).await
    }
}
