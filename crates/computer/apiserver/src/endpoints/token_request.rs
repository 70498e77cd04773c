//! `serviceaccounts/token`: mints the tokens of ServiceAccounts.

use crate::auth::authentication::tokens::{self, AUDIENCE, Bound, Claims, Reference};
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
const MIN_SECONDS: i64 = 600;
/// The default `expirationSeconds`.
const DEFAULT_SECONDS: i64 = 3600;
/// The maximum valid `expirationSeconds`. The granted lifetime is also capped by `max_lifetime`.
const MAX_SECONDS: i64 = 1 << 32;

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
        object: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else { return Err(ApiError::no_such_path()) };
        let encoding = respond::accepted_encoding(request.headers());
        let body = request.into_body().collect().await.map_err(respond::body_error)?.to_bytes();
        let (mut requested, _) = apimachinery::parse::strict(&body).map_err(ApiError::bad_request)?;
        let (name, namespace) = (text(&object, "name"), text(&object, "namespace"));
        let now = jiff::Timestamp::now().as_second();
        let since = jiff::Timestamp::from_second(now).map_err(ApiError::internal)?;
        let (specified, seconds) = (audiences(&requested)?, lifetime(&requested, &name)?);
        requested["apiVersion"] = "authentication.k8s.io/v1".into();
        requested["kind"] = "TokenRequest".into();
        requested["metadata"] = json!({"name": name, "namespace": namespace, "creationTimestamp": since.to_string()});
        requested["spec"]["audiences"] =
            json!(if specified.is_empty() { vec![AUDIENCE.to_owned()] } else { specified });
        requested["spec"]["expirationSeconds"] = seconds.into();
        let (mut requested, warnings) = self.registry.admission().admit_unstored(context, requested).await?;
        // Mutating admission may have changed the spec.
        let (audiences, seconds) = (audiences(&requested)?, lifetime(&requested, &name)?);
        let granted = seconds.min(i64::try_from(self.max_lifetime.as_secs()).unwrap_or(i64::MAX));
        let mut bound = Bound {
            namespace: namespace.clone(),
            serviceaccount: Reference { name: name.clone(), uid: text(&object, "uid") },
            ..Bound::default()
        };
        let reference = requested["spec"]["boundObjectRef"].clone();
        if !reference.is_null() {
            self.bind(cluster, &mut bound, &reference).await?;
        }
        if let Some(node) = node::node_name(&context.user) {
            let is_own_pod = bound.pod.is_some() && bound.node.as_ref().is_some_and(|bound| bound.name == node);
            if !is_own_pod {
                let why = "node requested token not bound to a pod that runs on it";
                return Err(ApiError::forbidden("", "serviceaccounts", &name, why));
            }
        }
        let audiences = if audiences.is_empty() { vec![AUDIENCE.to_owned()] } else { audiences };
        let claims = Claims::for_service_account(cluster, bound, audiences, Some(granted));
        let token = tokens::sign(self.keys.signing(), &claims).map_err(ApiError::internal)?;
        let expiration = jiff::Timestamp::from_second(now.saturating_add(granted)).map_err(ApiError::internal)?;
        requested["spec"]["audiences"] = json!(claims.aud);
        requested["spec"]["expirationSeconds"] = granted.into();
        requested["status"] = json!({"token": token, "expirationTimestamp": expiration.to_string()});
        Ok(with_warnings(respond::object(StatusCode::CREATED, encoding, &requested), &warnings))
    }
}

impl TokenRequests {
    /// Resolves `spec.boundObjectRef` and adds it to `bound`.
    async fn bind(&self, cluster: &str, bound: &mut Bound, requested: &Value) -> Result<(), ApiError> {
        let (kind, version) =
            (requested["kind"].as_str().unwrap_or_default(), requested["apiVersion"].as_str().unwrap_or_default());
        let name = requested["name"].as_str().unwrap_or_default();
        let (resource, namespace) = match (version, kind) {
            ("v1", "Pod") => ("pods", Some(bound.namespace.as_str())),
            ("v1", "Secret") => ("secrets", Some(bound.namespace.as_str())),
            ("v1", "Node") => ("nodes", None),
            _ => {
                let why = format!("cannot bind token to object of type {version}, Kind={kind}");
                return Err(ApiError::bad_request(why));
            }
        };
        let resource = GroupResource { group: String::new(), resource: resource.into() };
        let object = self.registry.get(cluster, &resource, namespace, name).await?;
        let object = object.ok_or_else(|| ApiError::not_found("", &resource.resource, name))?;
        let uid = text(&object, "uid");
        if requested["uid"].as_str().is_some_and(|specified| !specified.is_empty() && specified != uid) {
            let specified = requested["uid"].as_str().unwrap_or_default();
            let why = format!(
                "the UID in the bound object reference ({specified}) does not match the UID in record. The object might have been deleted and then recreated"
            );
            return Err(ApiError::conflict("", &resource.resource, name, &why));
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
                    let uid = found.map(|found| text(&found, "uid")).unwrap_or_default();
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
fn audiences(requested: &Value) -> Result<Vec<String>, ApiError> {
    let invalid = |why: &str| Err(ApiError::bad_request(format!("the object provided is not a TokenRequest: {why}")));
    let is_absent_or = |field: &str, specified: &str| {
        requested[field].as_str().is_none_or(|text| text.is_empty() || text == specified)
    };
    if !requested.is_object()
        || !is_absent_or("kind", "TokenRequest")
        || !is_absent_or("apiVersion", "authentication.k8s.io/v1")
    {
        return invalid("it is of another kind");
    }
    if !requested["spec"].is_null() && !requested["spec"].is_object() {
        return invalid("spec is not an object");
    }
    match &requested["spec"]["audiences"] {
        Value::Null => Ok(Vec::new()),
        Value::Array(audiences) if audiences.iter().all(Value::is_string) => {
            Ok(audiences.iter().filter_map(Value::as_str).map(str::to_owned).collect())
        }
        _ => invalid("spec.audiences is not a list of strings"),
    }
}

/// Validates and returns `spec.expirationSeconds`.
fn lifetime(requested: &Value, name: &str) -> Result<i64, ApiError> {
    let seconds = match &requested["spec"]["expirationSeconds"] {
        Value::Null => return Ok(DEFAULT_SECONDS),
        value => value.as_i64().unwrap_or(0),
    };
    let detail = if seconds < MIN_SECONDS {
        "may not specify a duration less than 10 minutes"
    } else if seconds > MAX_SECONDS {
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

fn text(object: &Value, field: &str) -> String {
    object["metadata"][field].as_str().unwrap_or_default().to_owned()
}
