//! Secrets of type `kubernetes.io/service-account-token`.
//!
//! The token is added in the write that creates or updates the Secret, so no controller has to watch for new ones. A
//! controller deletes the Secrets of deleted ServiceAccounts.

use crate::auth::authentication::derived;
use crate::auth::authentication::tokens::{self, AUDIENCE, BoundObjects, Claims, Reference};
use crate::pki::ServerKeys;
use crate::registry::{Strategy, WriteContext};
use crate::storage::kinds::{core, is_core};
use crate::storage::meta;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::sync::Arc;

/// Annotations that name the account.
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

#[derive(Debug)]
pub(super) struct TokenSecrets {
    /// Without keys, token Secrets stay empty.
    pub(super) keys: Option<Arc<ServerKeys>>,
}

#[async_trait]
impl Strategy for TokenSecrets {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "secrets")
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        self.populate(context, object).await
    }

    async fn admit_update(
        &self,
        context: &mut WriteContext<'_>,
        _old: &Value,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        self.populate(context, new).await
    }
}

impl TokenSecrets {
    /// Sets `ca.crt`, `namespace` and the account's UID annotation, and issues a token if the Secret has none.
    async fn populate(&self, context: &WriteContext<'_>, secret: &mut Value) -> Result<(), ApiError> {
        let Some(keys) =
            self.keys.as_ref().filter(|_| secret["type"] == tokens::SECRET_TYPE && !meta::is_deleting(secret))
        else {
            return Ok(());
        };
        let annotations = &secret["metadata"]["annotations"];
        let (name, annotated_uid) = (
            meta::string_field(annotations, ACCOUNT_NAME_ANNOTATION).to_owned(),
            meta::string_field(annotations, ACCOUNT_UID_ANNOTATION),
        );
        let namespace = meta::field(secret, "namespace").to_owned();
        let account =
            context.reader().get_in(context.record, &core("serviceaccounts"), Some(&namespace), Some(&name)).await?;
        let uid = account.map(|account| meta::field(&account, "uid").to_owned()).unwrap_or_default();
        if uid.is_empty() || !(annotated_uid.is_empty() || annotated_uid == uid) {
            return Ok(());
        }
        let mut entries = vec![("ca.crt", keys.certificate_authority()), ("namespace", namespace.clone())];
        if meta::string_field(&secret["data"], "token").is_empty() {
            let secret_ref =
                Reference { name: meta::field(secret, "name").to_owned(), uid: meta::field(secret, "uid").to_owned() };
            let bound = BoundObjects {
                namespace,
                serviceaccount: Reference { name, uid: uid.clone() },
                secret: Some(secret_ref),
                ..BoundObjects::default()
            };
            let cluster = &context.record.name;
            let mut claims = Claims::for_service_account(cluster, bound, vec![AUDIENCE.to_owned()], None);
            // In a cluster, Pods mount these Secrets, and must keep working when the Secret's creator signs out.
            if api::account::is_workspace(cluster) {
                claims.binding = derived::binding_for(context.user, cluster);
            }
            entries.push(("token", tokens::sign(&keys.signing_key(), &claims).map_err(ApiError::internal)?));
        }
        let data = meta::object_mut(secret, "data");
        for (key, value) in entries {
            data.insert(key.to_owned(), STANDARD.encode(value).into());
        }
        meta::object_mut(&mut secret["metadata"], "annotations").insert(ACCOUNT_UID_ANNOTATION.to_owned(), uid.into());
        Ok(())
    }
}
