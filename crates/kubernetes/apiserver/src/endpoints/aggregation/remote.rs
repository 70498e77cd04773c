//! Parses APIServices, and builds the identity headers for their backends.

use crate::backends::tls::ServerVerification;
use apimachinery::auth::UserInfo;
use apimachinery::schema::decode_bytes;
use apimachinery::status::ApiError;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

const REMOTE_USER: HeaderName = HeaderName::from_static("x-remote-user");
const REMOTE_UID: HeaderName = HeaderName::from_static("x-remote-uid");
const REMOTE_GROUP: HeaderName = HeaderName::from_static("x-remote-group");
const REMOTE_EXTRA_PREFIX: &str = "x-remote-extra-";
const DEFAULT_PORT: u16 = 443;

/// The backend of an APIService.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExtensionServer {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) namespace: String,
    pub(super) service: String,
    pub(super) port: u16,
    /// The CA bundle as PEM, or `None` with `insecureSkipTLSVerify`.
    ca_bundle: Option<Vec<u8>>,
    /// The group priority and the version priority. Higher values come first.
    pub(super) priority: (i64, i64),
    /// Whether this is the server's own `metrics.k8s.io`, which has no APIService or Service.
    pub(crate) is_built_in: bool,
}

impl ExtensionServer {
    /// Parses an APIService. Returns `None` for a local one, which has no `spec.service`.
    pub(super) fn parse(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let service = spec.get("service").filter(|service| !service.is_null())?;
        let string_or_empty = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let ca_bundle = spec["caBundle"].as_str().and_then(decode_bytes);
        let insecure = spec["insecureSkipTLSVerify"] == true;
        let priority = |field: &str| spec[field].as_i64().unwrap_or_default();
        Some(Self {
            group: string_or_empty(&spec["group"]),
            version: string_or_empty(&spec["version"]),
            namespace: string_or_empty(&service["namespace"]),
            service: string_or_empty(&service["name"]),
            port: service["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(DEFAULT_PORT),
            ca_bundle: if insecure { None } else { Some(ca_bundle.unwrap_or_default()) },
            priority: (priority("groupPriorityMinimum"), priority("versionPriority")),
            is_built_in: false,
        })
    }

    pub(super) fn built_in(group: &str, version: &str) -> Self {
        Self { group: group.to_owned(), version: version.to_owned(), is_built_in: true, ..Self::default() }
    }

    pub(super) fn verification(&self) -> ServerVerification<'_> {
        self.ca_bundle.as_deref().map_or(ServerVerification::SkipVerification, ServerVerification::Bundle)
    }

    /// The DNS name that the backend's certificate must have.
    pub(super) fn host(&self) -> String {
        format!("{}.{}.svc", self.service, self.namespace)
    }

    /// The API version in the form `<group>/<version>`.
    pub(super) fn group_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }

    /// The path of the backend's discovery document.
    pub(super) fn path(&self) -> String {
        format!("/apis/{}", self.group_version())
    }
}

/// The group and version in an API path or an OpenAPI v3 path.
pub(super) fn group_version(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
    let mut parts = path.strip_prefix("/apis/")?.split('/');
    Some((parts.next()?, parts.next()?))
}

/// Sets the `X-Remote-*` headers that identify the user to an extension API server.
pub(super) fn set_identity_headers(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), ApiError> {
    let header_value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).map_err(ApiError::internal);
    headers.insert(REMOTE_USER, header_value(&user.name)?);
    if !user.uid.is_empty() {
        headers.insert(REMOTE_UID, header_value(&user.uid)?);
    }
    for group in &user.groups {
        headers.append(REMOTE_GROUP, header_value(group)?);
    }
    for (key, values) in &user.extra {
        let name = HeaderName::try_from(format!("{REMOTE_EXTRA_PREFIX}{}", escape(key))).map_err(ApiError::internal)?;
        for extra_value in values {
            headers.append(&name, header_value(extra_value)?);
        }
    }
    Ok(())
}

/// Percent-encodes the characters that are not allowed in a header name.
fn escape(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'!')
        .remove(b'#')
        .remove(b'$')
        .remove(b'&')
        .remove(b'\'')
        .remove(b'*')
        .remove(b'+')
        .remove(b'-')
        .remove(b'.')
        .remove(b'^')
        .remove(b'_')
        .remove(b'`')
        .remove(b'|')
        .remove(b'~');
    utf8_percent_encode(key, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {

    use super::*;
    use serde_json::json;

    #[test]
    fn parses_local_and_remote_api_services() {
        let spec = json!({"group": "g", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10});
        assert_eq!(ExtensionServer::parse(&json!({"spec": spec})), None);
        let mut backend = json!({"spec": spec});
        backend["spec"]["service"] = json!({"namespace": "a", "name": "b"});
        let parsed = ExtensionServer::parse(&backend).unwrap();
        assert_eq!((parsed.host(), parsed.port, parsed.path()), ("b.a.svc".into(), 443, "/apis/g/v1".into()));
        assert!(
            matches!(parsed.verification(), ServerVerification::Bundle(b"")),
            "an empty bundle trusts no certificate"
        );
        backend["spec"]["caBundle"] = "YWJj\n".into();
        assert!(matches!(ExtensionServer::parse(&backend).unwrap().verification(), ServerVerification::Bundle(b"abc")));
        backend["spec"]["insecureSkipTLSVerify"] = true.into();
        assert!(matches!(
            ExtensionServer::parse(&backend).unwrap().verification(),
            ServerVerification::SkipVerification
        ));
    }

    #[test]
    fn extracts_the_group_version_from_a_path() {
        for (path, expected) in [
            ("/apis/g/v1", Some(("g", "v1"))),
            ("/apis/g/v1/namespaces/a/things", Some(("g", "v1"))),
            ("/openapi/v3/apis/g/v1", Some(("g", "v1"))),
            ("/apis/g", None),
            ("/apis", None),
            ("/api/v1/pods", None),
            ("/openapi/v3", None),
        ] {
            assert_eq!(group_version(path), expected, "{path}");
        }
    }

    #[test]
    fn identity_headers_carry_the_user() {
        let extra = [("example.com/A b".to_owned(), vec!["1".to_owned(), "2".to_owned()])].into();
        let groups = vec!["x".to_owned(), "y".to_owned()];
        let user = UserInfo { name: "zoë".into(), uid: "u".into(), groups, extra };
        let mut headers = HeaderMap::new();
        set_identity_headers(&mut headers, &user).unwrap();
        let values_of = |name: &str| headers.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>();
        assert_eq!(values_of("x-remote-user"), ["zoë".as_bytes()]);
        assert_eq!(values_of("x-remote-uid"), [b"u"]);
        assert_eq!(values_of("x-remote-group"), [b"x", b"y"]);
        assert_eq!(values_of("x-remote-extra-example.com%2fa%20b"), [b"1", b"2"]);
        let invalid_user = UserInfo { name: "a\nb".into(), ..UserInfo::default() };
        assert!(
            set_identity_headers(&mut headers, &invalid_user)
                .unwrap_err()
                .message
                .contains("failed to parse header value")
        );
    }
}
