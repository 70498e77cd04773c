//! Classifies the user of a write, which decides whether the write wakes a sleeping cluster.

use super::authentication::POD_NAME_KEY;
use super::authorization::node::node_name;
use crate::request::{GROUP_CONTROLLERS, origin};
use apimachinery::auth::UserInfo;

/// The party that has requested a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    /// A client outside the cluster.
    Outside,
    /// A Pod of the cluster, with the token that is bound to it.
    Pod,
    /// An in-process controller.
    Controller,
    /// A node, or the server itself, as in a restore.
    Other,
}

impl Author {
    pub(crate) fn of(user: &UserInfo, cluster: &str) -> Self {
        if user.in_group(GROUP_CONTROLLERS) {
            Self::Controller
        } else if node_name(user).is_some() {
            Self::Other
        } else if user.extra.contains_key(POD_NAME_KEY) && origin::of(user, cluster) == cluster {
            Self::Pod
        } else {
            Self::Outside
        }
    }
}
