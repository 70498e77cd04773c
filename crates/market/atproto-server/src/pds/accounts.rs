//! The lifecycle of accounts. Each change commits atomically with its PLC operation and its events.
//!
//! The rotation key signs an account's PLC operations, and the signing key signs its commits.

mod state;

pub use state::AccountState;

use super::Pds;
use super::password::PasswordHash;
use super::repository::{node_key, repo_prefix};
use crate::Account;
use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::plc::{Change, DidData, Operation};
use crate::repo::{Commit, tree};
use atproto::event_stream::Frame;
use atproto::{AtIdentifier, Curve, Did, Handle, Secret, SigningKey, Tid};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) const ACCOUNTS: &str = "pds/accounts/";
const HANDLES: &str = "pds/handles/";

pub(super) fn account_key(did: &Did) -> String {
    format!("{ACCOUNTS}{did}")
}

fn handle_key(handle: &Handle) -> String {
    format!("{HANDLES}{handle}")
}

fn credentials_key(did: &Did) -> String {
    format!("secrets/credentials/{did}")
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredAccount {
    pub(crate) did: Did,
    pub(super) handle: Handle,
    pub(super) head: Commit,
    /// False once the account is tombstoned.
    pub(super) active: bool,
    #[serde(default)]
    pub(super) state: AccountState,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) signing_key: SigningKey,
    pub(super) rotation_key: SigningKey,
    password: PasswordHash,
}

impl StoredAccount {
    /// Looks up an account that is neither tombstoned nor deleted.
    pub(super) async fn find(db: &Db, identifier: &AtIdentifier) -> Result<Option<Self>> {
        Ok(Self::find_in_any_state(db, identifier).await?.filter(|account| account.state != AccountState::Deleted))
    }

    /// Looks up an account that is not tombstoned.
    pub(super) async fn find_in_any_state(db: &Db, identifier: &AtIdentifier) -> Result<Option<Self>> {
        let did = match identifier {
            AtIdentifier::Did(did) => Some(did.clone()),
            AtIdentifier::Handle(handle) => db.get(&handle_key(handle)).await?,
        };
        let Some(did) = did else { return Ok(None) };
        Ok(db.get::<Self>(&account_key(&did)).await?.filter(|account| account.active))
    }

    /// The fields that `#account` events, `getRepoStatus` and `listRepos` share.
    pub(super) fn status(&self) -> Value {
        let state = if self.active { self.state } else { AccountState::Deleted };
        let mut status = json!({"did": self.did, "active": state == AccountState::Active});
        if let Some(name) = state.status() {
            status["status"] = name.into();
        }
        status
    }
}

impl Pds {
    pub(crate) async fn account(&self, identifier: &AtIdentifier) -> Result<StoredAccount> {
        StoredAccount::find(&self.db, identifier).await?.ok_or_else(|| Error::repo_not_found(identifier))
    }

    pub(crate) async fn active_accounts(&self) -> Result<Vec<Account>> {
        self.db
            .list(HANDLES)
            .await?
            .into_iter()
            .map(|(handle, did)| Ok(Account { did, handle: handle.parse()? }))
            .collect()
    }

    pub(crate) async fn credentials(&self, did: &Did) -> Result<Credentials> {
        self.db.get(&credentials_key(did)).await?.ok_or_else(|| Error::repo_not_found(did))
    }

    /// Creates a DID and an empty repository. Returns `None` if the handle is taken.
    pub(crate) async fn create_account(&self, handle: &Handle, password: Secret) -> Result<Option<Did>> {
        let _lock = self.write_lock.lock().await;
        let mut batch = Batch::default();
        if self.db.get_for_update::<Did>(&mut batch, &handle_key(handle)).await?.is_some() {
            return Ok(None);
        }
        let credentials = Credentials {
            signing_key: SigningKey::generate(Curve::K256),
            rotation_key: SigningKey::generate(Curve::K256),
            password: PasswordHash::new(password, self.options.password_iterations).await?,
        };
        let genesis =
            Operation::sign(Change::Set(self.did_data(handle, &credentials)), None, &credentials.rotation_key);
        let did = genesis.did();
        self.directory.append(&mut batch, &did, genesis).await?;

        let root = tree::empty_root();
        let head = Commit::sign(did.clone(), Tid::now(), root, &credentials.signing_key);
        let account =
            StoredAccount { did: did.clone(), handle: handle.clone(), head, active: true, state: AccountState::Active };
        batch.put(&account_key(&did), &account)?;
        batch.put(&handle_key(handle), &did)?;
        batch.put(&credentials_key(&did), &credentials)?;
        batch.put_bytes(&node_key(&did, &root), tree::EMPTY_NODE);
        let events = vec![
            Frame::message("#identity", &json!({"did": did, "handle": handle}))?,
            Frame::message("#account", &account.status())?,
            account.head.event(None, Vec::new(), [(root, tree::EMPTY_NODE)].into())?,
        ];
        self.events.commit(batch, events).await?;
        Ok(Some(did))
    }

    pub(crate) async fn tombstone(&self, did: &Did) -> Result<()> {
        let _lock = self.write_lock.lock().await;
        let mut batch = Batch::default();
        let mut account: StoredAccount =
            self.db.get_for_update(&mut batch, &account_key(did)).await?.ok_or_else(|| Error::repo_not_found(did))?;
        if !account.active {
            return Ok(());
        }
        let last = self.directory.last_operation(did).await?;
        let tombstone = Operation::sign(Change::Tombstone, Some(&last), &self.credentials(did).await?.rotation_key);
        self.directory.append(&mut batch, did, tombstone).await?;
        account.active = false;
        batch.put(&account_key(did), &account)?;
        batch.delete(&handle_key(&account.handle));
        batch.delete(&credentials_key(did));
        batch.delete_prefix(&repo_prefix(did));
        let events =
            vec![Frame::message("#account", &account.status())?, Frame::message("#identity", &json!({"did": did}))?];
        self.events.commit(batch, events).await
    }

    /// Points the DID documents at the current URL if the PDS has moved.
    pub(super) async fn update_did_documents(&self) -> Result<()> {
        for Account { did, handle } in self.active_accounts().await? {
            // The DID of such an account may point at another PDS.
            let account = StoredAccount::find(&self.db, &did.clone().into()).await?;
            if account.is_none_or(|account| account.state == AccountState::Migrated) {
                continue;
            }
            let credentials = self.credentials(&did).await?;
            let last = self.directory.last_operation(&did).await?;
            let mut data = self.did_data(&handle, &credentials);
            // Keep the names that the account has added after its handle.
            data.also_known_as.extend(last.data().into_iter().flat_map(|last| &last.also_known_as).skip(1).cloned());
            let change = Change::Set(data);
            if last.change != change {
                let mut batch = Batch::default();
                self.directory
                    .append(&mut batch, &did, Operation::sign(change, Some(&last), &credentials.rotation_key))
                    .await?;
                self.events
                    .commit(batch, vec![Frame::message("#identity", &json!({"did": did, "handle": handle}))?])
                    .await?;
            }
        }
        Ok(())
    }

    /// Checks the password of a handle or DID as a user typed it.
    pub(super) async fn check_password(&self, username: &str, password: Secret) -> Result<StoredAccount> {
        let refused =
            || Error::new(StatusCode::UNAUTHORIZED, "AuthenticationRequired", "the handle or password is incorrect");
        let identifier = AtIdentifier::from_input(username).map_err(|_| refused())?;
        let account = StoredAccount::find(&self.db, &identifier).await?.ok_or_else(refused)?;
        self.password_attempts.admit(&account.did).await?;
        if !self.credentials(&account.did).await?.password.matches(password).await? {
            return Err(refused());
        }
        self.password_attempts.reset(&account.did).await;
        account.state.check_sign_in()?;
        Ok(account)
    }

    fn did_data(&self, handle: &Handle, credentials: &Credentials) -> DidData {
        let rotation_keys = vec![credentials.rotation_key.public_key()];
        DidData::for_account(handle, &self.url, &credentials.signing_key.public_key(), rotation_keys)
    }
}
