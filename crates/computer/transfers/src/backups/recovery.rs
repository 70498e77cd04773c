//! The recovery secret, with which a restore gets the server's keys from the repository.
//!
//! The secret is a private key that the command line generates. The server learns only the public key, the *recipient*,
//! and keeps a copy of its key file in the repository, encrypted to that key. It can therefore add a rotated key without
//! the secret, and a leaked key file reveals no later key.

use super::Backups;
use anyhow::{Context, Result, anyhow, ensure};
use backup::repository::Repository;
use market_protocol::sealing::{self, Identity};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use server_base::encryption::KEY_WRAPPER;
use server_base::findings::{Finding, periodic};
use std::path::Path;
use store::keys::KeyKind;
use store::{Commit, Condition, Op, Store, Txn};
use tokio::time::timeout;
use vault::{KeyWrapper, Secret, WrappedKeys};

pub(super) const CHECK: &str = "recovery-key";
const RECIPIENTS_NAME: &str = "recovery";

/// The private key that opens the copies of a key file.
pub struct RecoverySecret(Identity);

impl RecoverySecret {
    /// Generates a secret.
    pub fn generate() -> Self {
        Self(Identity::generate())
    }

    /// Parses the result of [`Self::text`]. The error does not quote it.
    pub fn parse(text: &str) -> Result<Self> {
        let identity = Identity::from_secret(&atproto::Secret::new(text.trim().to_ascii_uppercase()));
        identity.map(Self).map_err(|_| {
            anyhow!("that is not a recovery secret, or it has a typo; it is one line that starts with AGE-SECRET-KEY-1")
        })
    }

    /// Returns the line that the operator keeps.
    pub fn text(&self) -> atproto::Secret {
        self.0.to_secret()
    }

    /// Returns the public key.
    pub fn recipient(&self) -> String {
        self.0.recipient()
    }

    /// Returns the content of a key file with every key that the repository has for this secret.
    pub async fn recover_key_file(&self, repository: &Repository) -> Result<Secret> {
        let mut versions = Vec::new();
        for copy in repository.key_copies(&self.recipient()).await? {
            // Anyone who can write to the storage can add an object.
            if let Ok(version) = self.0.open(&String::from_utf8_lossy(&copy)) {
                versions.push(Secret::from(version));
            }
        }
        ensure!(
            !versions.is_empty(),
            "{repository} has no keys for this recovery secret. Check that --from is the server's --backup-to and that \
             this is its newest secret, or pass its key file with --encryption-key-file"
        );
        Ok(merge_key_files(&versions))
    }
}

/// Joins the versions of a key file, oldest first. The result has the retired keys, and ends with the newest version.
fn merge_key_files(versions: &[Secret]) -> Secret {
    let mut lines: Vec<&[u8]> = Vec::new();
    for version in versions {
        let text = version.expose();
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            lines.retain(|earlier| *earlier != line);
            lines.push(line);
        }
    }
    lines.push(b"");
    Secret::from(lines.join(&b'\n'))
}

/// The public keys for which the server keeps copies. No backup has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Recipients {
    /// The operator has shown that they have its secret.
    confirmed: Option<String>,
    /// It replaces the confirmed one when the operator shows its secret.
    pending: Option<String>,
}

impl Recipients {
    fn all(&self) -> impl Iterator<Item = &String> {
        self.confirmed.iter().chain(&self.pending)
    }

    fn after(&self, step: Step, recipient: &str) -> Result<Self> {
        if step == Step::Create {
            return Ok(Self { confirmed: self.confirmed.clone(), pending: Some(recipient.to_owned()) });
        }
        // A server that was restored with a key file knows no recipient, and its operator still has the secret.
        let is_acceptable = *self == Self::default() || self.all().any(|known| known == recipient);
        ensure!(
            is_acceptable,
            "that is not this server's recovery secret; `admin backup secret create` prints a new one"
        );
        Ok(Self { confirmed: Some(recipient.to_owned()), pending: None })
    }

    /// Also returns the condition that they are unchanged.
    async fn load(store: &dyn Store) -> Result<(Self, Condition)> {
        let key = KeyKind::BackupState.key(RECIPIENTS_NAME);
        let Some(entry) = store.get(key.as_bytes(), None).await? else {
            return Ok((Self::default(), Condition::Absent));
        };
        let recipients = serde_json::from_slice(&entry.value).context("invalid record of the recovery secret")?;
        Ok((recipients, Condition::ModifiedAt(entry.modified)))
    }

    async fn save(&self, store: &dyn Store, unchanged: Condition) -> Result<()> {
        let key = KeyKind::BackupState.key(RECIPIENTS_NAME);
        let conditions = vec![(key.clone().into(), unchanged)];
        let ops = vec![Op::Put { key: key.into(), value: serde_json::to_vec(self)?.into() }];
        let commit = store.commit(Txn { conditions, ops }).await?;
        ensure!(
            matches!(commit, Commit::Done { .. }),
            "another command has just changed the recovery secret; try again"
        );
        Ok(())
    }
}

/// Records in a restored store that the secret with which it was restored stays valid.
pub async fn record_recovery_secret(store: &dyn Store, secret: &RecoverySecret) -> Result<()> {
    Recipients { confirmed: Some(secret.recipient()), pending: None }.save(store, Condition::Absent).await
}

/// A request of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Create,
    Confirm,
}

/// The key file as the server has read it at its start.
pub(super) struct KeyCopies {
    key_file: Secret,
    /// The recipients whose copies this process has last seen in the repository.
    stored_for: Mutex<Recipients>,
}

impl KeyCopies {
    /// A wrapped file is decrypted, because its key service may be lost with the host. This function blocks.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let key_file = match WrappedKeys::read(path)? {
            Some(wrapped) => KEY_WRAPPER.decrypt(&wrapped.wrapper, &wrapped.ciphertext).map_err(anyhow::Error::msg)?,
            None => Secret::from(std::fs::read(path)?),
        };
        Ok(Self { key_file, stored_for: Mutex::default() })
    }

    /// Makes the next write to the repository look for the copies.
    pub(super) fn doubt(&self) {
        *self.stored_for.lock() = Recipients::default();
    }
}

impl Backups {
    /// Stores the copies that the repository may lack. `doctor` reports a failure, which must not prevent a pruning.
    pub(super) async fn store_key_copies(&self) {
        let store = async {
            let (recipients, _) = Recipients::load(&*self.store).await?;
            if *self.target.key_copies.stored_for.lock() == recipients {
                return Ok(());
            }
            for recipient in recipients.all() {
                self.store_key_copy(recipient).await?;
            }
            *self.target.key_copies.stored_for.lock() = recipients;
            anyhow::Ok(())
        };
        if let Err(error) = store.await {
            tracing::warn!(error = format!("{error:#}"), "cannot store the keys for the recovery secret");
        }
    }

    async fn store_key_copy(&self, recipient: &str) -> Result<()> {
        let sealed = sealing::seal(recipient, self.target.key_copies.key_file.expose(), sealing::MAX_CIPHERTEXT_BYTES)?;
        Ok(self.target.repository.add_key_copy(recipient, sealed.into()).await?)
    }

    /// After a success, the secret of `recipient` opens every key of this server.
    pub(super) async fn change_recovery_secret(&self, step: Step, recipient: &str) -> Result<()> {
        ensure!(!self.target.is_drill, "this server is a drill copy, which never writes to a repository");
        sealing::check_recipient(recipient)?;
        let (before, unchanged) = Recipients::load(&*self.store).await?;
        let after = before.after(step, recipient)?;
        self.require_used_repository().await?;
        self.succession.refresh().await?;
        self.succession.require_current().await?;
        self.store_key_copy(recipient).await?;
        after.save(&*self.store, unchanged).await?;
        for replaced in before.all().filter(|old| after.all().all(|new| new != *old)) {
            // A bucket with a retention lock refuses this.
            if let Err(error) = self.target.repository.delete_key_copies(replaced).await {
                tracing::warn!(%error, "the replaced recovery secret still opens the keys that the server has now");
            }
        }
        Ok(())
    }

    pub(super) async fn check_recovery_secret(&self) -> Vec<Finding> {
        // The check of the backups reports both.
        if self.target.is_drill || matches!(self.succession.successor().await, Ok(Some(_))) {
            return Vec::new();
        }
        match timeout(super::health::TIMEOUT, self.judge_recovery_secret()).await {
            Ok(Ok(finding)) => vec![finding],
            Ok(Err(error)) => vec![unknown(&format!("{error:#}"))],
            Err(_) => vec![unknown(&super::health::describe_timeout(super::health::TIMEOUT))],
        }
    }

    async fn judge_recovery_secret(&self) -> Result<Finding> {
        let command =
            |words| format!("`socialweb-computer admin backup {words} --state {}`", self.target.state_dir.display());
        let (recipients, _) = Recipients::load(&*self.store).await?;
        let Some(confirmed) = &recipients.confirmed else {
            if recipients.pending.is_some() {
                let message =
                    "the recovery secret is not confirmed to be off this host, so the backups' key may be lost with it";
                let fix = format!("run {}, and paste the secret from its other place", command("secret confirm"));
                return Ok(Finding::error(CHECK, message, fix));
            }
            let message = "there is no recovery secret, so the backups' key would be lost with this host";
            let fix = format!("run {}, and keep the secret elsewhere", command("secret create"));
            return Ok(Finding::error(CHECK, message, fix));
        };
        // An idle server sends few requests. Each backup looks for the copies too.
        let is_known = periodic::is_running() && *self.target.key_copies.stored_for.lock() == recipients;
        if !is_known && !self.target.repository.has_key_copy(confirmed).await? {
            self.target.key_copies.doubt();
            let message = "the repository lacks an intact copy of the current key for the recovery secret";
            return Ok(Finding::error(CHECK, message, format!("run {}, which stores one", command("create"))));
        }
        if recipients.pending.is_some() {
            let message = "a new recovery secret is not confirmed, so the earlier one still opens the backups";
            return Ok(Finding::warning(CHECK, message, format!("run {}", command("secret confirm"))));
        }
        *self.target.key_copies.stored_for.lock() = recipients;
        Ok(Finding::ok(CHECK, "the recovery secret is confirmed, and opens the current key in the repository"))
    }
}

fn unknown(cause: &str) -> Finding {
    let message = format!("it is unknown whether the recovery secret opens the backups: {cause}");
    Finding::unknown(CHECK, message, "correct the cause, and run `doctor` again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_merged_key_file_has_retired_keys_and_ends_with_the_newest_primary_key() {
        let versions =
            ["# keys\na\nb", "\u{feff}# keys\nb\nc\n", "c\nb\n"].map(|text| Secret::from(text.as_bytes().to_vec()));
        assert_eq!(merge_key_files(&versions).expose(), b"a\n# keys\nc\nb\n");
    }

    #[test]
    fn a_confirmed_secret_stays_until_its_successor_is_confirmed() {
        let first = Recipients::default().after(Step::Confirm, "first").unwrap();
        let both = first.after(Step::Create, "unsaved").unwrap().after(Step::Create, "second").unwrap();
        assert_eq!(Vec::from_iter(both.all()), ["first", "second"]);
        assert!(both.after(Step::Confirm, "unsaved").unwrap_err().to_string().contains("not this server's"));
        assert_eq!(Vec::from_iter(both.after(Step::Confirm, "second").unwrap().all()), ["second"]);
        assert_eq!(both.after(Step::Confirm, "first").unwrap(), first);
    }

    #[test]
    fn a_typo_is_detected_and_not_quoted() {
        let secret = RecoverySecret::generate();
        let text = secret.text().expose().to_owned();
        let retyped = RecoverySecret::parse(&format!(" {}\r\n", text.to_lowercase())).unwrap();
        assert_eq!(retyped.recipient(), secret.recipient());
        let error = RecoverySecret::parse(&text[..text.len() - 1]).err().unwrap().to_string();
        assert!(error.contains("typo") && !error.contains(&text[20..40]), "{error}");
    }
}
