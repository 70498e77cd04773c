//! Authorizes the use of an object in another workspace than the request's, such as a WorkspaceType.
//!
//! A user is known by name in the logical cluster that has issued the credential (its *origin*) and, unless the user is
//! a ServiceAccount, in the workspaces below it. Everywhere else, as in kcp, the user is `system:anonymous` with the
//! groups `system:authenticated` and `system:cluster:<origin>`.

use super::authorization::{Attributes, read_rules};
use crate::request::origin;
use crate::storage::Reader;
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;

/// Returns the identity that the user of a request to `cluster` has in the logical cluster `other`.
pub(crate) async fn identity_in(
    reader: &Reader,
    user: &UserInfo,
    cluster: &str,
    other: &str,
) -> Result<UserInfo, ApiError> {
    let origin = origin::of(user, cluster);
    if origin == other
        || *user == UserInfo::anonymous()
        || !origin::is_service_account(user) && reader.is_ancestor(origin, other).await?
    {
        return Ok(user.clone());
    }
    let groups = vec![GROUP_AUTHENTICATED.to_owned(), format!("system:cluster:{origin}")];
    Ok(UserInfo { name: USER_ANONYMOUS.to_owned(), groups, ..UserInfo::default() })
}

/// Whether the RBAC rules of the logical cluster `other` allow an action to the user of a request to `cluster`.
pub(crate) async fn is_allowed_in(
    reader: &Reader,
    user: &UserInfo,
    cluster: &str,
    other: &str,
    attributes: &Attributes,
) -> Result<bool, ApiError> {
    let user = identity_in(reader, user, cluster, other).await?;
    Ok(user.in_group(GROUP_MASTERS) || read_rules(reader, other).await?.allows(&user, attributes))
}

/// The attributes of a verb on one cluster-scoped object.
pub(crate) fn object_attributes(verb: &str, (group, resource): (&str, &str), name: &str) -> Attributes {
    Attributes {
        verb: verb.into(),
        group: group.into(),
        version: api::VERSION.into(),
        resource: resource.into(),
        name: name.into(),
        ..Attributes::default()
    }
}
