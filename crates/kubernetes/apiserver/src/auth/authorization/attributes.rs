//! The input of an authorization decision: a verb on a resource or on a non-resource path.

use crate::request::RequestInfo;

/// The attributes of one request, as RBAC rules name them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) verb: String,
    /// Set only for non-resource requests.
    pub(crate) path: Option<String>,
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Attributes {
    /// Extracts the attributes. A list whose field selector specifies `metadata.name` counts as a request for that
    /// name.
    pub(crate) fn from_request(info: &RequestInfo) -> Self {
        let Some(resource) = &info.resource else {
            return Self { verb: info.verb.clone(), path: Some(info.path.clone()), ..Self::default() };
        };
        let name = resource.name.clone().or_else(|| match info.verb.as_str() {
            "list" | "watch" | "deletecollection" => field_selector(info, "metadata.name"),
            _ => None,
        });
        let is_namespace = resource.group.is_empty() && resource.resource == "namespaces";
        let namespace = match &resource.namespace {
            None if is_namespace => resource.name.clone(),
            other => other.clone(),
        };
        Self {
            verb: info.verb.clone(),
            path: None,
            group: resource.group.clone(),
            version: resource.version.clone(),
            resource: resource.resource.clone(),
            // RBAC rules name only the first segment of a subresource path.
            subresource: resource
                .subresource
                .iter()
                .flat_map(|parts| parts.split('/'))
                .next()
                .unwrap_or_default()
                .into(),
            namespace: namespace.unwrap_or_default(),
            name: name.unwrap_or_default(),
        }
    }

    /// The resource including its subresource, such as `pods` or `pods/log`.
    pub(crate) fn full_resource(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.clone()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }

    /// The denial message, in the format of kube-apiserver.
    pub(crate) fn denial_message(&self, user: &str) -> String {
        if let Some(path) = &self.path {
            return format!("User {user:?} cannot {} path {path:?}", self.verb);
        }
        let scope = if self.namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {:?}", self.namespace)
        };
        format!(
            "User {user:?} cannot {} resource {:?} in API group {:?} {scope}",
            self.verb,
            self.full_resource(),
            self.group
        )
    }
}

/// The value that the request's field selector requires for `field`.
pub(crate) fn field_selector(info: &RequestInfo, field: &str) -> Option<String> {
    info.query("fieldSelector")?.split(',').find_map(|requirement| {
        let (key, value) = requirement.split_once('=')?;
        (key == field).then(|| value.strip_prefix('=').unwrap_or(value).to_owned())
    })
}
