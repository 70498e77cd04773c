//! Names the person or the token to whom a kubeconfig was issued.

use crate::auth::Caller;
use crate::methods::tokens::describe_author;
use crate::sessions::Session;
use crate::{Error, Result};
use api::account::CertificateRecord;
use atproto::Did;
use serde_json::Value;
use std::collections::BTreeMap;

/// Reads each holder once, because a cluster can have hundreds of certificates.
pub(super) struct Holders<'a> {
    caller: &'a Caller,
    /// By DID.
    people: BTreeMap<String, Value>,
    tokens: Option<Vec<Session>>,
}

impl<'a> Holders<'a> {
    pub(super) fn new(caller: &'a Caller) -> Self {
        Self { caller, people: BTreeMap::new(), tokens: None }
    }

    /// Sets `holder` or `token` in an entry of `listKubeconfigs`.
    pub(super) async fn add_to(&mut self, entry: &mut Value, certificate: &CertificateRecord) -> Result<()> {
        if let Some(id) = Session::listed_id_in(&certificate.issued_by) {
            entry["token"] = self.token_name(id).await?.into();
            return Ok(());
        }
        let did = certificate.member().unwrap_or(self.caller.account.did.as_str()).to_owned();
        if !self.people.contains_key(&did) {
            let holder: Did = did.parse().map_err(Error::internal)?;
            let person = describe_author(self.caller, &holder).await?;
            self.people.insert(did.clone(), person);
        }
        entry["holder"] = self.people[&did].clone();
        Ok(())
    }

    /// Returns the ID of a token that no longer exists.
    async fn token_name(&mut self, id: &str) -> Result<String> {
        if self.tokens.is_none() {
            self.tokens = Some(self.caller.gateway.sessions.api_tokens(&self.caller.account).await?);
        }
        let token = self.tokens.iter().flatten().find(|token| token.listed_id() == id);
        let scope = token.and_then(|token| token.api.as_ref());
        Ok(scope.map_or(id, |scope| scope.name.as_str()).to_owned())
    }
}
