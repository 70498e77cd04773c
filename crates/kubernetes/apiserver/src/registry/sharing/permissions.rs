//! Decides who may bind an APIExport, and who may accept its permission claims.
//!
//! A user name means nothing outside its logical cluster. To bind another cluster's export, the consumer *cluster*
//! therefore needs the verb `bind` in the provider's RBAC rules, where it appears as the user [`cluster_user`].

use crate::auth::authorization::rbac::Rules;
use crate::auth::authorization::{Attributes, read_rules};
use crate::registry::Registry;
use crate::storage::sharing::{self, BINDINGS, EXPORTS, StoredExport};
use api::account::owning_account;
use api::kcp::apis::{AcceptablePermissionClaim, ClaimState, ExportReference, GROUP, VERBS};
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use std::sync::Arc;

/// The identity of the cluster `consumer` in the RBAC rules of the cluster `provider`.
fn cluster_user(consumer: &str, provider: &str) -> UserInfo {
    let name = format!("system:cluster:{consumer}");
    let mut groups = vec![name.clone(), "system:clusters".into(), GROUP_AUTHENTICATED.into()];
    groups.extend(owning_account(consumer).map(|account| format!("system:account:{account}")));
    if owning_account(consumer) == owning_account(provider) {
        groups.push("system:clusters:same-account".into());
    }
    UserInfo { name, groups, ..UserInfo::default() }
}

impl Registry {
    async fn rbac_rules(&self, cluster: &str) -> Result<Arc<Rules>, ApiError> {
        match self.0.authorizer.get() {
            Some(authorizer) => authorizer.rules(cluster).await,
            None => read_rules(self.reader(), cluster).await.map(Arc::new),
        }
    }

    /// Finds an export, and checks that the cluster `consumer` may bind it. An export of `consumer` itself requires the
    /// permission from `user` instead, if there is one.
    pub(in crate::registry) async fn bindable_export(
        &self,
        consumer: &str,
        user: Option<&UserInfo>,
        reference: &ExportReference,
    ) -> Result<StoredExport, ApiError> {
        let ExportReference { path, name } = reference;
        let path = if path.is_empty() { consumer } else { path };
        let provider = self.storage().resolve_path(path).await?.unwrap_or_else(|| path.to_owned());
        let attributes = Attributes {
            verb: "bind".into(),
            group: GROUP.into(),
            resource: EXPORTS.into(),
            name: name.clone(),
            ..Attributes::default()
        };
        let cluster_user = cluster_user(consumer, &provider);
        let subject = if provider == consumer { user } else { Some(&cluster_user) };
        // The error is the same whether or not the provider and the export exist.
        if let Some(subject) = subject.filter(|subject| !subject.in_group(GROUP_MASTERS))
            && !(self.has_logical_cluster(&provider).await?
                && self.rbac_rules(&provider).await?.allows(subject, &attributes))
        {
            let message = format!(
                "{:?} cannot bind it in {path:?}; the provider must grant the verb bind on apiexports to that user or \
                 to one of the groups {}",
                subject.name,
                if provider == consumer { "of that user" } else { "system:clusters and system:clusters:same-account" },
            );
            return Err(ApiError::forbidden(GROUP, EXPORTS, name, &message));
        }
        self.existing_export(&provider, path, name).await
    }

    /// Reads an export of the logical cluster `provider`. `path` names that cluster in the error.
    pub(super) async fn existing_export(
        &self,
        provider: &str,
        path: &str,
        name: &str,
    ) -> Result<StoredExport, ApiError> {
        let export = self.storage().export(&sharing::identity(provider, name)).await?;
        export.filter(|export| !export.record.deleted).ok_or_else(|| {
            ApiError::bad_request(format!(
                "the APIExport {name:?} does not exist in {path:?}; create it before the binding"
            ))
        })
    }

    /// Fails unless `user` has all the access that the claims in `new` give to the provider, apart from those in `old`.
    pub(super) async fn check_acceptance(
        &self,
        cluster: &str,
        user: &UserInfo,
        binding: &str,
        old: &[AcceptablePermissionClaim],
        new: &[AcceptablePermissionClaim],
    ) -> Result<(), ApiError> {
        if user.in_group(GROUP_MASTERS) {
            return Ok(());
        }
        for accepted in new.iter().filter(|claim| claim.state == ClaimState::Accepted && !old.contains(claim)) {
            let (claim, rules) = (&accepted.scoped.claim, self.rbac_rules(cluster).await?);
            for verb in VERBS.into_iter().filter(|verb| claim.allows(verb)) {
                let attributes = Attributes {
                    verb: verb.into(),
                    group: claim.group.clone(),
                    resource: claim.resource.clone(),
                    ..Attributes::default()
                };
                if !rules.allows(user, &attributes) {
                    let message =
                        format!("{}, and so cannot accept a claim on it", attributes.denial_message(&user.name));
                    return Err(ApiError::forbidden(GROUP, BINDINGS, binding, &message));
                }
            }
        }
        Ok(())
    }
}
