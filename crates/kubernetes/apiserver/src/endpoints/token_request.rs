//! `serviceaccounts/token`: mints the tokens of ServiceAccounts.

use crate::auth::authentication::tokens::{self, AUDIENCE, BoundObjects, Claims, Reference};
use crate::auth::authentication::{derived, node_claims};
use crate::auth::authorization::node;
use crate::connect::ConnectHandler;
use crate::http_util::respond::{self, with_warnings};
use crate::pki::ServerKeys;
use crate::registry::Registry;
use crate::request::{ClusterScope, RequestContext};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use controller_runtime::Body;
use http::StatusCode;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The minimum `expirationSeconds`.
const MIN_EXPIRATION_SECONDS: i64 = 600;
/// The default `expirationSeconds`.
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;
/// The maximum valid `expirationSeconds`. The granted lifetime is also capped by `max_lifetime`.
const MAX_EXPIRATION_SECONDS: i64 = 1 << 32;
/// The `expirationSeconds` of the token that admission mounts into every Pod.
const DEFAULT_POD_TOKEN_SECONDS: i64 = 3607;
/// As in Kubernetes, that token is valid for a year or until its Pod is deleted, because some clients never reload it.
const EXTENDED_POD_TOKEN_SECONDS: i64 = 365 * 86_400;

/// Serves TokenRequests.
pub(crate) struct TokenRequests {
    pub(crate) registry: Registry,
    pub(crate) keys: Arc<ServerKeys>,
    pub(crate) max_lifetime: Duration,
}

#[async_trait]
impl ConnectHandler for TokenRequests {
    async fn connect(
        &self,
        context: &RequestContext,
        service_account: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else { return Err(ApiError::no_such_path()) };
        let encoding = respond::require_accepted_encoding(request.headers())?;
        let body = request.into_body().collect().await.map_err(respond::body_error)?.to_bytes();
        let (mut token_request, _) = apimachinery::parse::strict(&body).map_err(ApiError::bad_request)?;
        let (name, namespace) =
            (metadata_field(&service_account, "name"), metadata_field(&service_account, "namespace"));
        let now = jiff::Timestamp::now().as_second();
        let created_at = jiff::Timestamp::from_second(now).map_err(ApiError::internal)?;
        let (requested_audiences, seconds) =
            (parse_audiences(&token_request)?, parse_expiration_seconds(&token_request, &name)?);
        token_request["apiVersion"] = "authentication.k8s.io/v1".into();
        token_request["kind"] = "TokenRequest".into();
        token_request["metadata"] =
            json!({"name": name, "namespace": namespace, "creationTimestamp": created_at.to_string()});
        token_request["spec"]["audiences"] =
            json!(if requested_audiences.is_empty() { vec![AUDIENCE.to_owned()] } else { requested_audiences });
        token_request["spec"]["expirationSeconds"] = seconds.into();
        let (mut token_request, warnings) = self.registry.admission().admit_unstored(context, token_request).await?;
        // Mutating admission may have changed the spec.
        let (audiences, seconds) = (parse_audiences(&token_request)?, parse_expiration_seconds(&token_request, &name)?);
        let granted_seconds = seconds.min(i64::try_from(self.max_lifetime.as_secs()).unwrap_or(i64::MAX));
        let mut bound = BoundObjects {
            namespace: namespace.clone(),
            serviceaccount: Reference { name: name.clone(), uid: metadata_field(&service_account, "uid") },
            ..BoundObjects::default()
        };
        let reference = token_request["spec"]["boundObjectRef"].clone();
        if !reference.is_null() {
            self.bind(cluster, &mut bound, &reference).await?;
        }
        let mut binding = derived::binding_for(&context.user, cluster);
        if let Some(node) = node::node_name(&context.user) {
            let is_own_pod = bound.pod.is_some() && bound.node.as_ref().is_some_and(|bound| bound.name == node);
            if !is_own_pod {
                let message = "node requested token not bound to a pod that runs on it";
                return Err(ApiError::forbidden("", "serviceaccounts", &name, message));
            }
            binding.node_claim = node_claims::live_uid(self.registry.reader(), cluster, node).await?;
        }
        let audiences = if audiences.is_empty() { vec![AUDIENCE.to_owned()] } else { audiences };
        let is_extended =
            granted_seconds == DEFAULT_POD_TOKEN_SECONDS && bound.pod.is_some() && audiences == [AUDIENCE];
        bound.warnafter = is_extended.then_some(now + granted_seconds);
        let valid_seconds = if is_extended { EXTENDED_POD_TOKEN_SECONDS } else { granted_seconds };
        let claims = Claims { binding, ..Claims::for_service_account(cluster, bound, audiences, Some(valid_seconds)) };
        let token = tokens::sign(&self.keys.signing_key(), &claims).map_err(ApiError::internal)?;
        let expiration =
            jiff::Timestamp::from_second(now.saturating_add(granted_seconds)).map_err(ApiError::internal)?;
        token_request["spec"]["audiences"] = json!(claims.aud);
        token_request["spec"]["expirationSeconds"] = granted_seconds.into();
        token_request["status"] = json!({"token": token, "expirationTimestamp": expiration.to_string()});
        Ok(with_warnings(respond::object(StatusCode::CREATED, encoding, &token_request), &warnings))
    }
}

impl TokenRequests {
    /// Resolves `spec.boundObjectRef` and adds it to `bound`.
    async fn bind(&self, cluster: &str, bound: &mut BoundObjects, object_ref: &Value) -> Result<(), ApiError> {
        let (kind, version) =
            (object_ref["kind"].as_str().unwrap_or_default(), object_ref["apiVersion"].as_str().unwrap_or_default());
        let name = object_ref["name"].as_str().unwrap_or_default();
        let (resource, namespace) = match (version, kind) {
            ("v1", "Pod") => ("pods", Some(bound.namespace.as_str())),
            ("v1", "Secret") => ("secrets", Some(bound.namespace.as_str())),
            ("v1", "Node") => ("nodes", None),
            _ => {
                let message = format!("cannot bind token to object of type {version}, Kind={kind}");
                return Err(ApiError::bad_request(message));
            }
        };
        let resource = GroupResource { group: String::new(), resource: resource.into() };
        let object = self.registry.get(cluster, &resource, namespace, name).await?;
        let object = object.ok_or_else(|| ApiError::not_found("", &resource.resource, name))?;
        let uid = metadata_field(&object, "uid");
        if object_ref["uid"].as_str().is_some_and(|requested_uid| !requested_uid.is_empty() && requested_uid != uid) {
            let requested_uid = object_ref["uid"].as_str().unwrap_or_default();
            let message = format!(
                "the UID in the bound object reference ({requested_uid}) does not match the UID in record. \
                 The object might have been deleted and then recreated"
            );
            return Err(ApiError::conflict("", &resource.resource, name, &message));
        }
        let reference = Some(Reference { name: name.to_owned(), uid });
        match kind {
            "Pod" => {
                let account = object["spec"]["serviceAccountName"].as_str().unwrap_or_default();
                if account != bound.serviceaccount.name {
                    return Err(ApiError::bad_request(format!(
                        "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                        bound.serviceaccount.name
                    )));
                }
                bound.pod = reference;
                if let Some(node) = object["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) {
                    let nodes = GroupResource { group: String::new(), resource: "nodes".into() };
                    let found = self.registry.get(cluster, &nodes, None, node).await?;
                    let uid = found.map(|found| metadata_field(&found, "uid")).unwrap_or_default();
                    bound.node = Some(Reference { name: node.to_owned(), uid });
                }
            }
            "Secret" => bound.secret = reference,
            _ => bound.node = reference,
        }
        Ok(())
    }
}

/// Checks that the body is a TokenRequest, and returns `spec.audiences`.
fn parse_audiences(token_request: &Value) -> Result<Vec<String>, ApiError> {
    let invalid =
        |message: &str| Err(ApiError::bad_request(format!("the object provided is not a TokenRequest: {message}")));
    let is_absent_or = |field: &str, expected: &str| {
        token_request[field].as_str().is_none_or(|text| text.is_empty() || text == expected)
    };
    if !token_request.is_object()
        || !is_absent_or("kind", "TokenRequest")
        || !is_absent_or("apiVersion", "authentication.k8s.io/v1")
    {
        return invalid("it is of another kind");
    }
    if !token_request["spec"].is_null() && !token_request["spec"].is_object() {
        return invalid("spec is not an object");
    }
    match &token_request["spec"]["audiences"] {
        Value::Null => Ok(Vec::new()),
        Value::Array(audiences) if audiences.iter().all(Value::is_string) => {
            Ok(audiences.iter().filter_map(Value::as_str).map(str::to_owned).collect())
        }
        _ => invalid("spec.audiences is not a list of strings"),
    }
}

/// Validates and returns `spec.expirationSeconds`.
fn parse_expiration_seconds(token_request: &Value, name: &str) -> Result<i64, ApiError> {
    let seconds = match &token_request["spec"]["expirationSeconds"] {
        Value::Null => return Ok(DEFAULT_EXPIRATION_SECONDS),
        value => value.as_i64().unwrap_or(0),
    };
    let detail = if seconds < MIN_EXPIRATION_SECONDS {
        "may not specify a duration less than 10 minutes"
    } else if seconds > MAX_EXPIRATION_SECONDS {
        "may not specify a duration larger than 2^32 seconds"
    } else {
        return Ok(seconds);
    };
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "spec.expirationSeconds".into(),
        value: Some(seconds.into()),
        detail: detail.into(),
    };
    Err(ApiError::invalid("authentication.k8s.io", "TokenRequest", name, &[error]))
}

fn metadata_field(object: &Value, field: &str) -> String {
    object["metadata"][field].as_str().unwrap_or_default().to_owned()
}
