//! Secrets that hold a ServiceAccount's token. They are filled in the write that makes or changes them; there is
//! nobody who would have to look for them. Those whose account is gone are a controller's to delete.

use super::admission::core;
use super::logical::LogicalClusterRecord;
use super::{Registry, meta};
use crate::authentication::tokens::{self, AUDIENCE, Bound, Claims, Reference};
use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

const TYPE: &str = "kubernetes.io/service-account-token";
/// Annotations that name the account.
const ACCOUNT: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Whether a Secret holds this token for its ServiceAccount.
pub(crate) fn holds(secret: &Value, token: &str) -> bool {
    secret["type"] == TYPE && meta::text(&secret["data"], "token") == STANDARD.encode(token)
}

impl Registry {
    /// Puts into a Secret of this type what it lacks: the token, whom it is for, and the authority to trust.
    pub(super) async fn fill_account_token(
        &self,
        record: &LogicalClusterRecord,
        secret: &mut Value,
    ) -> Result<(), ApiError> {
        let Some(keys) = self.options().keys.as_ref().filter(|_| secret["type"] == TYPE && !meta::is_deleting(secret))
        else {
            return Ok(());
        };
        let annotations = &secret["metadata"]["annotations"];
        let (name, known) = (meta::text(annotations, ACCOUNT).to_owned(), meta::text(annotations, ACCOUNT_UID));
        let namespace = meta::field(secret, "namespace").to_owned();
        let account = self.named(record, &core("serviceaccounts"), Some(&namespace), Some(&name)).await?;
        let uid = account.map(|account| meta::field(&account, "uid").to_owned()).unwrap_or_default();
        if uid.is_empty() || !(known.is_empty() || known == uid) {
            return Ok(());
        }
        let mut wanted = vec![("ca.crt", keys.certificate_authority()), ("namespace", namespace.clone())];
        if meta::text(&secret["data"], "token").is_empty() {
            let own =
                Reference { name: meta::field(secret, "name").to_owned(), uid: meta::field(secret, "uid").to_owned() };
            let bound = Bound {
                namespace,
                serviceaccount: Reference { name, uid: uid.clone() },
                secret: Some(own),
                ..Bound::default()
            };
            let claims = Claims::of_account(&record.name, bound, vec![AUDIENCE.to_owned()], None);
            wanted.push(("token", tokens::sign(keys.signing(), &claims).map_err(ApiError::internal)?));
        }
        let data = meta::section(secret, "data");
        for (key, value) in wanted {
            data.insert(key.to_owned(), STANDARD.encode(value).into());
        }
        meta::section(&mut secret["metadata"], "annotations").insert(ACCOUNT_UID.to_owned(), uid.into());
        Ok(())
    }
}
