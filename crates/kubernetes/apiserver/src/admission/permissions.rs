//! Implements the `authorizer` variable of CEL admission expressions.

use super::Review;
use crate::auth::authorization::rbac::Rules;
use crate::auth::authorization::{Attributes, node, read_rules};
use crate::storage::Reader;
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use cel::{Authorizer, Check, Decision};

/// The RBAC rules of a cluster. Checks apply to `user` unless they name a ServiceAccount.
#[derive(Debug)]
pub(crate) struct Permissions<'a> {
    user: &'a UserInfo,
    rules: Rules,
}

impl<'a> Permissions<'a> {
    /// Reads the rules of the request's cluster.
    pub(crate) async fn read(reader: &Reader, review: &Review<'a>) -> Result<Self, ApiError> {
        Ok(Self { user: review.user, rules: read_rules(reader, &review.cluster_record.name).await? })
    }

    /// An empty rule set, for expressions that do not use `authorizer`.
    pub(crate) fn none(review: &Review<'a>) -> Self {
        Self { user: review.user, rules: Rules::default() }
    }
}

impl Authorizer for Permissions<'_> {
    fn authorize(&self, check: &Check) -> Decision {
        let service_account = check.service_account.as_ref().map(|(namespace, name)| UserInfo {
            name: format!("system:serviceaccount:{namespace}:{name}"),
            groups: vec![
                "system:serviceaccounts".into(),
                format!("system:serviceaccounts:{namespace}"),
                GROUP_AUTHENTICATED.into(),
            ],
            ..UserInfo::default()
        });
        let user = service_account.as_ref().unwrap_or(self.user);
        let attributes = Attributes {
            verb: check.verb.clone(),
            path: check.path.clone(),
            group: check.group.clone(),
            version: "*".into(),
            resource: check.resource.clone(),
            subresource: check.subresource.clone(),
            namespace: check.namespace.clone(),
            name: check.name.clone(),
        };
        // CEL evaluation is synchronous, so node permissions that require a Pod lookup are not granted here.
        let is_allowed_as_node =
            || node::node_name(user).is_some_and(|node| node::decide(node, &attributes, None) == node::Decision::Allow);
        let allowed = user.in_group(GROUP_MASTERS) || is_allowed_as_node() || self.rules.allows(user, &attributes);
        Decision { allowed, ..Decision::default() }
    }
}
