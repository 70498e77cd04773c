//! What users may do, as expressions of policies and webhooks ask it.

use super::Review;
use crate::authorization::rbac::Rules;
use crate::authorization::{Attributes, node, read_rules};
use crate::registry::Registry;
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use cel::{Authorizer, Check, Decision};

/// The rules of a cluster, and who is asked about if nobody else is.
#[derive(Debug)]
pub(crate) struct Permissions<'a> {
    user: &'a UserInfo,
    rules: Rules,
}

impl<'a> Permissions<'a> {
    /// Reads those of a write's cluster.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn read(registry: &Registry, review: &Review<'a>) -> Result<Self, ApiError> {
        Ok(Self { user: review.user, rules: read_rules(registry, &review.record.name).await? })
    }

    /// For expressions that do not ask.
    pub(crate) fn none(review: &Review<'a>) -> Self {
        Self { user: review.user, rules: Rules::default() }
    }
}

impl Authorizer for Permissions<'_> {
    fn authorize(&self, check: &Check) -> Decision {
        let account = check.service_account.as_ref().map(|(namespace, name)| UserInfo {
            name: format!("system:serviceaccount:{namespace}:{name}"),
            groups: vec![
                "system:serviceaccounts".into(),
                format!("system:serviceaccounts:{namespace}"),
                GROUP_AUTHENTICATED.into(),
            ],
            ..UserInfo::default()
        });
        let user = account.as_ref().unwrap_or(self.user);
        let asked = Attributes {
            verb: check.verb.clone(),
            path: check.path.clone(),
            group: check.group.clone(),
            version: "*".into(),
            resource: check.resource.clone(),
            subresource: check.subresource.clone(),
            namespace: check.namespace.clone(),
            name: check.name.clone(),
        };
        // What a node may do because of its Pods is not looked up: an expression does not wait.
        let as_node =
            || node::node_of(user).is_some_and(|node| node::decide(node, &asked, None) == node::Verdict::Allow);
        let allowed = user.in_group(GROUP_MASTERS) || as_node() || self.rules.allow(user, &asked);
        Decision { allowed, ..Decision::default() }
    }
}
