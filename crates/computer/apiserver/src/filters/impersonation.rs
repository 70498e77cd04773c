//! The impersonation filter (`kubectl --as`): parses the `Impersonate-*` headers and authorizes the `impersonate` verb.

use super::FilterChain;
use crate::auth::authorization::Attributes;
use crate::request::{ClusterScope, GROUP_CONTROLLERS, RequestContext, percent_decode};
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_UNAUTHENTICATED, USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use http::HeaderMap;

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
/// The prefix of ServiceAccount user names.
const ACCOUNT: &str = "system:serviceaccount:";

/// The user to impersonate, and the permissions that the caller needs for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Impersonation {
    pub(crate) user: UserInfo,
    pub(crate) required: Vec<Attributes>,
}

/// Parses the impersonation headers. Returns `None` if there are none.
pub(crate) fn requested(headers: &HeaderMap) -> Result<Option<Impersonation>, ApiError> {
    let values = |name: &str| -> Result<Vec<String>, ApiError> {
        let texts = headers.get_all(name).iter().map(|value| value.to_str().map(str::to_owned));
        texts.collect::<Result<_, _>>().map_err(|_| ApiError::bad_request(format!("{name} is not readable")))
    };
    let (users, groups, uids) = (values(USER)?, values(GROUP)?, values(UID)?);
    let extras: Vec<&str> = headers.keys().filter_map(|name| name.as_str().strip_prefix(EXTRA)).collect();
    let Some(name) = users.into_iter().next().filter(|name| !name.is_empty()) else {
        if groups.is_empty() && uids.is_empty() && extras.is_empty() {
            return Ok(None);
        }
        return Err(ApiError::bad_request("requested impersonation without impersonating a user"));
    };
    let account = name.strip_prefix(ACCOUNT).and_then(|rest| rest.split_once(':'));
    let permission = |group: &str, resource: &str, namespace: &str, name: &str| Attributes {
        verb: "impersonate".into(),
        group: group.into(),
        version: "v1".into(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
        ..Attributes::default()
    };
    let mut required = vec![match account {
        Some((namespace, name)) => permission("", "serviceaccounts", namespace, name),
        None => permission("", "users", "", &name),
    }];
    required.extend(groups.iter().map(|group| permission("", "groups", "", group)));
    required.extend(uids.iter().map(|uid| permission("authentication.k8s.io", "uids", "", uid)));
    let mut user = UserInfo { uid: uids.into_iter().next().unwrap_or_default(), ..UserInfo::default() };
    for key in extras {
        let found = values(&format!("{EXTRA}{key}"))?;
        // Header names are case-insensitive and allow few characters, so keys may be percent-encoded.
        let key = percent_decode(key, false).unwrap_or_else(|| key.to_owned());
        required.extend(found.iter().map(|value| Attributes {
            subresource: key.clone(),
            ..permission("authentication.k8s.io", "userextras", "", value)
        }));
        user.extra.insert(key, found);
    }
    user.groups = groups;
    if let (Some((namespace, _)), true) = (account, user.groups.is_empty()) {
        user.groups = vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")];
    }
    let everyone = if name == USER_ANONYMOUS { GROUP_UNAUTHENTICATED } else { GROUP_AUTHENTICATED };
    if !user.in_group(everyone) {
        user.groups.push(everyone.into());
    }
    user.groups.retain(|group| group != GROUP_CONTROLLERS);
    user.name = name;
    Ok(Some(Impersonation { user, required }))
}

impl FilterChain {
    /// Returns the user that the request impersonates, if any, after authorizing the impersonation.
    pub(super) async fn impersonated_user(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
    ) -> Result<Option<UserInfo>, ApiError> {
        let (Some(impersonation), ClusterScope::One(cluster)) = (requested(headers)?, &context.info.cluster) else {
            return Ok(None);
        };
        for permission in &impersonation.required {
            self.authorizer.check(cluster, &context.user, permission, None).await?;
        }
        tracing::debug!(
            user = context.user.name,
            impersonated_user = impersonation.user.name,
            cluster,
            "impersonation"
        );
        Ok(Some(impersonation.user))
    }
}
