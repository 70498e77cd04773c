//! The layout of the state in the vault.
//!
//! | Path below `certificates/<fingerprint of the directory>/` | Value |
//! | --- | --- |
//! | `account` | The account's key, in PKCS #8 |
//! | `ledger` | The [`Ledger`], as JSON |
//! | `subjects/<subject>`, with `_` for `*` | The [`Record`], as JSON |
//!
//! Only the replica that runs the orders writes.

use crate::allowance::Ledger;
use crate::fingerprint;
use crate::record::Record;
use acme::AccountKey;
use runtime::BoxError;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tokio::sync::Mutex;
use vault::{Expected, KeyKind, Vault};

pub(crate) struct Storage {
    vault: Arc<dyn Vault>,
    prefix: String,
    /// Serializes this process's changes of the ledger.
    ledger_lock: Mutex<()>,
}

impl Storage {
    pub(crate) fn new(vault: Arc<dyn Vault>, directory: &str) -> Self {
        let prefix = format!("{}{}/", KeyKind::AcmeSecret.vault_path(), fingerprint(directory));
        Self { vault, prefix, ledger_lock: Mutex::default() }
    }

    /// Returns the account's key, which the first call creates.
    pub(crate) async fn account_key(&self) -> Result<AccountKey, BoxError> {
        let path = format!("{}account", self.prefix);
        if let Some(stored) = self.vault.get(&path).await? {
            return Ok(AccountKey::from_der(stored.value.expose().to_vec()));
        }
        let key = AccountKey::generate()?;
        self.vault.put(&path, key.as_der(), Expected::Absent).await?;
        Ok(key)
    }

    pub(crate) async fn ledger(&self) -> Result<Ledger, vault::Error> {
        Ok(self.read(&self.ledger_path()).await?.0)
    }

    /// Applies `change` to the ledger, and stores the result unless `change` fails.
    pub(crate) async fn change_ledger<E>(
        &self,
        change: impl FnOnce(&mut Ledger) -> Result<(), E>,
    ) -> Result<Result<(), E>, BoxError> {
        let _guard = self.ledger_lock.lock().await;
        let path = self.ledger_path();
        let (mut ledger, expected) = self.read::<Ledger>(&path).await?;
        if let Err(error) = change(&mut ledger) {
            return Ok(Err(error));
        }
        let json = serde_json::to_vec(&ledger)?;
        self.vault.put(&path, &json, expected).await?;
        Ok(Ok(()))
    }

    /// Returns the record of `subject`, which is empty if there is none.
    pub(crate) async fn record(&self, subject: &str) -> Result<Record, vault::Error> {
        Ok(self.read(&self.record_path(subject)).await?.0)
    }

    pub(crate) async fn write_record(&self, subject: &str, record: &Record) -> Result<(), BoxError> {
        let json = serde_json::to_vec(record)?;
        self.vault.put(&self.record_path(subject), &json, Expected::Any).await?;
        Ok(())
    }

    /// Removes the record of `subject` if `is_obsolete` accepts it, and no order changes it meanwhile.
    pub(crate) async fn remove_record_if(
        &self,
        subject: &str,
        is_obsolete: impl FnOnce(&Record) -> bool,
    ) -> Result<(), vault::Error> {
        let path = self.record_path(subject);
        let (record, expected) = self.read::<Record>(&path).await?;
        if !is_obsolete(&record) {
            return Ok(());
        }
        match self.vault.delete(&path, expected).await {
            Ok(_) | Err(vault::Error::Conflict) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Lists the subjects that have a record.
    pub(crate) async fn subjects(&self) -> Result<Vec<String>, vault::Error> {
        let prefix = self.record_path("");
        let paths = self.vault.list(&prefix).await?;
        Ok(paths.iter().filter_map(|path| Some(path.strip_prefix(&prefix)?.replace('_', "*"))).collect())
    }

    /// Reads a value, and the precondition for replacing it. A corrupt value counts as empty, so that the next order
    /// replaces it.
    async fn read<T: DeserializeOwned + Default>(&self, path: &str) -> Result<(T, Expected), vault::Error> {
        let Some(stored) = self.vault.get(path).await? else { return Ok((T::default(), Expected::Absent)) };
        let value = serde_json::from_slice(stored.value.expose()).unwrap_or_else(|_| {
            tracing::warn!(path, "ignoring a corrupt entry of the vault");
            T::default()
        });
        Ok((value, Expected::Version(stored.version)))
    }

    fn ledger_path(&self) -> String {
        format!("{}ledger", self.prefix)
    }

    fn record_path(&self, subject: &str) -> String {
        format!("{}subjects/{}", self.prefix, subject.replace('*', "_"))
    }
}
