//! Records which workspace has authenticated a user, for requests to the workspaces below it.
//!
//! Every logical cluster has its own users and its own `system:masters`, so a name means nothing without its *origin*:
//! the logical cluster that has issued the credential. The origin is the request's own logical cluster, unless the
//! filters have noted another one in the user's `extra`. They remove these entries from everything that a client sends.

use super::{GROUP_CONTROLLERS, ROOT_CLUSTER};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};

const INTERNAL_PREFIX: &str = "internal.socialweb.computer/";
const ORIGIN_KEY: &str = "internal.socialweb.computer/origin";
const INITIALIZER_KEY: &str = "internal.socialweb.computer/initializer";

/// Removes the entries that only the server may set.
pub(crate) fn clear(user: &mut UserInfo) {
    user.extra.retain(|key, _| !key.starts_with(INTERNAL_PREFIX));
}

pub(crate) fn set(user: &mut UserInfo, origin: &str) {
    user.extra.insert(ORIGIN_KEY.to_owned(), vec![origin.to_owned()]);
}

/// The origin of the user of a request to `cluster`.
pub(crate) fn of<'a>(user: &'a UserInfo, cluster: &'a str) -> &'a str {
    if user.in_group(GROUP_CONTROLLERS) { ROOT_CLUSTER } else { extra(user, ORIGIN_KEY).unwrap_or(cluster) }
}

/// Whether the user of a request to `cluster` is an administrator of `root`, as the in-process controllers are.
pub(crate) fn is_operator(user: &UserInfo, cluster: &str) -> bool {
    user.in_group(GROUP_MASTERS) && of(user, cluster) == ROOT_CLUSTER
}

/// Whether the user is a ServiceAccount. Its name is not valid outside its own logical cluster.
pub(crate) fn is_service_account(user: &UserInfo) -> bool {
    user.name.starts_with("system:serviceaccount:")
}

/// The user as which the controller of an initializer acts in a new workspace. It has no rights in other workspaces.
pub(crate) fn initializer_user(initializer: &str) -> UserInfo {
    UserInfo {
        name: format!("system:kcp:initializer:{initializer}"),
        groups: vec![GROUP_MASTERS.to_owned(), apimachinery::auth::GROUP_AUTHENTICATED.to_owned()],
        extra: [(INITIALIZER_KEY.to_owned(), vec![initializer.to_owned()])].into(),
        ..UserInfo::default()
    }
}

/// The initializer of a user from [`initializer_user`].
pub(crate) fn initializer(user: &UserInfo) -> Option<&str> {
    extra(user, INITIALIZER_KEY)
}

fn extra<'a>(user: &'a UserInfo, key: &str) -> Option<&'a str> {
    user.extra.get(key)?.first().map(String::as_str)
}
