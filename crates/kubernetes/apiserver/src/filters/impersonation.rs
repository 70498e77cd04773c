//! The impersonation filter (`kubectl --as`): parses the `Impersonate-*` headers and authorizes the `impersonate` verb.

use super::FilterChain;
use crate::auth::authentication::derived;
use crate::auth::authorization::Attributes;
use crate::request::{ClusterScope, GROUP_CONTROLLERS, RequestContext, origin, percent_decode};
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_UNAUTHENTICATED, USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use http::HeaderMap;

const USER_HEADER: &str = "impersonate-user";
const GROUP_HEADER: &str = "impersonate-group";
const UID_HEADER: &str = "impersonate-uid";
const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";
/// The prefix of ServiceAccount user names.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The user to impersonate, and the permissions that the caller needs for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Impersonation {
    pub(crate) user: UserInfo,
    pub(crate) required_permissions: Vec<Attributes>,
}

/// Parses the impersonation headers. Returns `None` if there are none.
pub(crate) fn parse_headers(headers: &HeaderMap) -> Result<Option<Impersonation>, ApiError> {
    let header_values = |name: &str| -> Result<Vec<String>, ApiError> {
        let values = headers.get_all(name).iter().map(|value| value.to_str().map(str::to_owned));
        values.collect::<Result<_, _>>().map_err(|_| ApiError::bad_request(format!("{name} is not readable")))
    };
    let (users, groups, uids) = (header_values(USER_HEADER)?, header_values(GROUP_HEADER)?, header_values(UID_HEADER)?);
    let extras: Vec<&str> = headers.keys().filter_map(|name| name.as_str().strip_prefix(EXTRA_HEADER_PREFIX)).collect();
    let Some(name) = users.into_iter().next().filter(|name| !name.is_empty()) else {
        if groups.is_empty() && uids.is_empty() && extras.is_empty() {
            return Ok(None);
        }
        return Err(ApiError::bad_request("requested impersonation without impersonating a user"));
    };
    let service_account = name.strip_prefix(SERVICE_ACCOUNT_PREFIX).and_then(|rest| rest.split_once(':'));
    let permission = |group: &str, resource: &str, namespace: &str, name: &str| Attributes {
        verb: "impersonate".into(),
        group: group.into(),
        version: "v1".into(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
        ..Attributes::default()
    };
    let mut required_permissions = vec![match service_account {
        Some((namespace, name)) => permission("", "serviceaccounts", namespace, name),
        None => permission("", "users", "", &name),
    }];
    required_permissions.extend(groups.iter().map(|group| permission("", "groups", "", group)));
    required_permissions.extend(uids.iter().map(|uid| permission("authentication.k8s.io", "uids", "", uid)));
    let mut user = UserInfo { uid: uids.into_iter().next().unwrap_or_default(), ..UserInfo::default() };
    for key in extras {
        let extra_values = header_values(&format!("{EXTRA_HEADER_PREFIX}{key}"))?;
        // Header names are case-insensitive and allow few characters, so keys may be percent-encoded.
        let key = percent_decode(key, false).unwrap_or_else(|| key.to_owned());
        required_permissions.extend(extra_values.iter().map(|value| Attributes {
            subresource: key.clone(),
            ..permission("authentication.k8s.io", "userextras", "", value)
        }));
        user.extra.insert(key, extra_values);
    }
    user.groups = groups;
    if let (Some((namespace, _)), true) = (service_account, user.groups.is_empty()) {
        user.groups = vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")];
    }
    let implicit_group = if name == USER_ANONYMOUS { GROUP_UNAUTHENTICATED } else { GROUP_AUTHENTICATED };
    if !user.in_group(implicit_group) {
        user.groups.push(implicit_group.into());
    }
    // The controllers group can read all clusters, and is reserved for in-process clients.
    user.groups.retain(|group| group != GROUP_CONTROLLERS);
    user.name = name;
    Ok(Some(Impersonation { user, required_permissions }))
}

impl FilterChain {
    /// Returns the user that the request impersonates, if any, after authorizing the impersonation.
    pub(super) async fn impersonated_user(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
    ) -> Result<Option<UserInfo>, ApiError> {
        let (Some(mut impersonation), ClusterScope::One(cluster)) = (parse_headers(headers)?, &context.info.cluster)
        else {
            return Ok(None);
        };
        for permission in &impersonation.required_permissions {
            self.authorizer.check(cluster, &context.user, permission, None).await?;
        }
        // Only an administrator of a workspace above this one can act as another user of that workspace.
        origin::clear(&mut impersonation.user);
        let issuer = origin::of(&context.user, cluster);
        if issuer != cluster && context.user.in_group(GROUP_MASTERS) && !origin::is_service_account(&impersonation.user)
        {
            origin::set(&mut impersonation.user, issuer);
        }
        derived::set_parent(&mut impersonation.user, &derived::binding_for(&context.user, cluster));
        tracing::debug!(
            user = context.user.name,
            impersonated_user = impersonation.user.name,
            cluster,
            "impersonation"
        );
        Ok(Some(impersonation.user))
    }
}
