//! Stores the last sign-in of each person who uses an issuer, and decides from it which of their credentials work.

use crate::issuers::{AccessLevel, Issuers, Person};
use crate::sessions::account_key;
use crate::{Error, ErrorKind, Result};
use atproto::Did;
use jiff::Timestamp;
use std::sync::Arc;
use vault::{Expected, Vault};

const PATH_PREFIX: &str = "gateway/people/";
const MAX_WRITE_ATTEMPTS: usize = 8;

pub(crate) struct People {
    vault: Arc<dyn Vault>,
    issuers: Issuers,
}

fn path_of(did: &Did) -> String {
    format!("{PATH_PREFIX}{}", account_key(did))
}

impl People {
    pub(super) fn new(vault: Arc<dyn Vault>, issuers: Issuers) -> Self {
        Self { vault, issuers }
    }

    /// Returns `None` for an atproto account, without a read.
    pub(crate) async fn get(&self, did: &Did) -> Result<Option<Person>> {
        if !did.is_from_issuer() {
            return Ok(None);
        }
        Ok(self.read(&path_of(did)).await?.map(|(person, _)| person))
    }

    /// Returns the name that stands in place of a handle.
    pub(crate) async fn name_of(&self, did: &Did) -> Result<Option<String>> {
        if did.is_operator() {
            return Ok(Some(crate::operator_account::NAME.to_owned()));
        }
        Ok(self.get(did).await?.map(|person| person.name))
    }

    /// Stores a sign-in, unless a later one is stored.
    pub(crate) async fn save(&self, person: &Person) -> Result<()> {
        let path = path_of(&person.did);
        let value = serde_json::to_vec(person).map_err(Error::internal)?;
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let expected = match self.read(&path).await? {
                Some((stored, _)) if stored.signed_in_at > person.signed_in_at => return Ok(()),
                Some((_, version)) => Expected::Version(version),
                None => Expected::Absent,
            };
            match self.vault.put(&path, &value, expected).await {
                Ok(_) => return Ok(()),
                Err(vault::Error::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ErrorKind::RateLimitExceeded.with("this account is signing in too often; try again"))
    }

    /// Returns the highest level for an atproto account, to which the age of a sign-in does not matter.
    pub(crate) async fn access_level(&self, did: &Did) -> Result<AccessLevel> {
        if !did.is_from_issuer() {
            return Ok(AccessLevel::Sessions);
        }
        let person = self.get(did).await?;
        Ok(person.map_or(AccessLevel::None, |person| self.issuers.access_level(&person, Timestamp::now())))
    }

    /// Fails if the person has lost the level `needed`.
    pub(crate) async fn check(&self, did: &Did, needed: AccessLevel) -> Result<()> {
        let level = self.access_level(did).await?;
        if level >= needed {
            return Ok(());
        }
        Err(match (needed, level) {
            (AccessLevel::Sessions, _) => ErrorKind::Unauthorized.with("your sign-in has ended; sign in again"),
            (_, AccessLevel::None) => {
                ErrorKind::Forbidden.with(format!("{did} is no longer admitted to this gateway; ask its operator"))
            }
            _ => ErrorKind::Forbidden.with(format!(
                "the token's creator has not signed in for too long; it works again once {did} signs in to the console"
            )),
        })
    }

    /// Lists the paths of the people whose account keys start with `key_prefix`.
    pub(crate) async fn paths(&self, key_prefix: &str) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{PATH_PREFIX}{key_prefix}")).await?)
    }

    /// Returns a person and the version of their entry.
    #[expect(clippy::disallowed_methods, reason = "only the server writes this entry")]
    pub(crate) async fn read(&self, path: &str) -> Result<Option<(Person, u64)>> {
        let Some(stored) = self.vault.get(path).await? else { return Ok(None) };
        let person = serde_json::from_slice(stored.value.expose()).map_err(Error::internal)?;
        Ok(Some((person, stored.version)))
    }

    /// Deletes an entry, unless the person has signed in since `version`.
    pub(crate) async fn delete(&self, path: &str, version: u64) -> Result<()> {
        match self.vault.delete(path, Expected::Version(version)).await {
            Ok(_) | Err(vault::Error::Conflict) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
