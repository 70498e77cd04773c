//! The review APIs, such as TokenReview and SubjectAccessReview. Their objects are evaluated and never stored.

use crate::auth::authentication::Authenticator;
use crate::auth::authentication::tokens::AUDIENCE;
use crate::auth::authorization::rbac::Rule;
use crate::auth::authorization::{Attributes, Authorizer};
use crate::cache::compiled::Compiled as _;
use crate::codec::Encoding;
use crate::concurrency::offload;
use crate::http_util::respond;
use crate::request::user_json;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::ResourceDefinition;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use bytes::Bytes;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::collections::HashSet;

const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const AUTHORIZATION_GROUP: &str = "authorization.k8s.io";
/// Maximum number of rules in a SelfSubjectRulesReview.
const MAX_REVIEWED_RULES: usize = 10_000;

/// Whether a kind is a review.
pub(crate) fn is_review(definition: &ResourceDefinition) -> bool {
    matches!(definition.gvk.group.as_str(), AUTHENTICATION_GROUP | AUTHORIZATION_GROUP)
}

/// The context of one review request.
pub(crate) struct ReviewContext<'a> {
    pub(crate) authenticator: &'a Authenticator,
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) cluster: &'a str,
    pub(crate) user: &'a UserInfo,
    /// The namespace in the path of a LocalSubjectAccessReview.
    pub(crate) namespace: Option<&'a str>,
    /// The encoding of the response.
    pub(crate) encoding: Encoding,
}

impl ReviewContext<'_> {
    /// Evaluates a review and responds with its `status` filled in.
    pub(crate) async fn serve(
        &self,
        definition: &ResourceDefinition,
        body: &Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let kind = definition.gvk.kind.as_str();
        let mut review = parse_review(definition, body)?;
        let status = match kind {
            "SelfSubjectReview" => json!({"userInfo": user_json(self.user)}),
            "TokenReview" => self.review_token(&mut review).await?,
            "SelfSubjectAccessReview" => self.review_access(&review, self.user).await?,
            "SelfSubjectRulesReview" => self.review_rules(&review).await?,
            _ => {
                let user = subject_user(&review["spec"]);
                if user.name.is_empty() && user.groups.is_empty() {
                    return Err(ApiError::bad_request(
                        "spec.user: Invalid value: \"\": at least one of user or group must be specified",
                    ));
                }
                if let Some(namespace) = self.namespace
                    && review["spec"]["resourceAttributes"]["namespace"] != namespace
                {
                    return Err(ApiError::bad_request(format!(
                        "spec.resourceAttributes.namespace must match namespace: {namespace}"
                    )));
                }
                self.review_access(&review, &user).await?
            }
        };
        review["status"] = status;
        Ok(respond::object(StatusCode::CREATED, self.encoding, &review))
    }

    async fn review_access(&self, review: &Value, user: &UserInfo) -> Result<Value, ApiError> {
        let spec = &review["spec"];
        let string_field = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
        let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
        let attributes = match (resource.is_object(), path.is_object()) {
            (true, false) => Attributes {
                verb: string_field(resource, "verb"),
                path: None,
                group: string_field(resource, "group"),
                version: string_field(resource, "version"),
                resource: string_field(resource, "resource"),
                subresource: string_field(resource, "subresource"),
                namespace: string_field(resource, "namespace"),
                name: string_field(resource, "name"),
            },
            (false, true) => Attributes {
                verb: string_field(path, "verb"),
                path: Some(string_field(path, "path")),
                ..Attributes::default()
            },
            _ => {
                return Err(ApiError::bad_request(
                    "exactly one of nonResourceAttributes or resourceAttributes must be specified",
                ));
            }
        };
        check_selectors(resource)?;
        let reason = self.authorizer.allow_reason(self.cluster, user, &attributes, None).await?;
        let mut status = json!({"allowed": reason.is_some()});
        if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
            status["reason"] = reason.into();
        }
        Ok(status)
    }

    async fn review_rules(&self, review: &Value) -> Result<Value, ApiError> {
        let namespace = review["spec"]["namespace"].as_str().unwrap_or_default();
        if namespace.is_empty() {
            return Err(ApiError::bad_request("no namespace on request"));
        }
        let wildcard = || vec!["*".to_owned()];
        let wildcard_rules = [
            Rule { verbs: wildcard(), groups: wildcard(), resources: wildcard(), ..Rule::default() },
            Rule { verbs: wildcard(), urls: wildcard(), ..Rule::default() },
        ];
        let compiled = self.authorizer.rules(self.cluster).await?;
        offload::expect_input(compiled.footprint().bytes() / 16).await?;
        let admin_rules = self.user.in_group(GROUP_MASTERS).then_some(wildcard_rules.iter());
        let mut seen = HashSet::new();
        let held = compiled.rules_of(self.user, Some(namespace)).chain(admin_rules.into_iter().flatten());
        let mut held = held.filter(|rule| seen.insert(*rule));
        let (mut resources, mut paths) = (Vec::new(), Vec::new());
        for rule in held.by_ref().take(MAX_REVIEWED_RULES) {
            let (list, value) = if rule.urls.is_empty() {
                let mut value = json!({"verbs": rule.verbs, "apiGroups": rule.groups, "resources": rule.resources});
                if !rule.names.is_empty() {
                    value["resourceNames"] = json!(rule.names);
                }
                (&mut resources, value)
            } else {
                (&mut paths, json!({"verbs": rule.verbs, "nonResourceURLs": rule.urls}))
            };
            list.push(value);
        }
        let is_incomplete = compiled.is_incomplete() || held.next().is_some();
        Ok(json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": is_incomplete}))
    }

    async fn review_token(&self, review: &mut Value) -> Result<Value, ApiError> {
        let Some(token) = review["spec"]["token"].as_str().filter(|token| !token.is_empty()) else {
            return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
        };
        let requested: Vec<&str> =
            review["spec"]["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let audiences = if requested.is_empty() { vec![AUDIENCE] } else { requested };
        let found = self.authenticator.authenticate_token(self.cluster, token, &audiences).await?;
        Ok(match found.filter(|(identity, _)| identity.cluster == self.cluster) {
            Some((identity, matched)) => {
                json!({"authenticated": true, "user": user_json(&identity.user), "audiences": matched})
            }
            None => json!({"authenticated": false, "user": {}, "error": "invalid bearer token"}),
        })
    }
}

/// A selector may have `rawSelector` or `requirements`, but not both.
fn check_selectors(resource: &Value) -> Result<(), ApiError> {
    for selector in ["fieldSelector", "labelSelector"] {
        let (raw, requirements) = (&resource[selector]["rawSelector"], &resource[selector]["requirements"]);
        let has_both = raw.as_str().is_some_and(|raw| !raw.is_empty())
            && requirements.as_array().is_some_and(|requirements| !requirements.is_empty());
        if has_both {
            let error = FieldError {
                kind: FieldErrorKind::Invalid,
                field: format!("spec.resourceAttributes.{selector}.rawSelector"),
                value: Some(raw.clone()),
                detail: "may not specified at the same time as requirements".into(),
            };
            return Err(ApiError::invalid(AUTHORIZATION_GROUP, "", "", &[error]));
        }
    }
    Ok(())
}

/// Parses the body and checks its `apiVersion` and `kind`.
fn parse_review(definition: &ResourceDefinition, body: &Bytes) -> Result<Value, ApiError> {
    let (mut review, _) = apimachinery::parse::strict(body).map_err(ApiError::bad_request)?;
    let (kind, version) = (&definition.gvk.kind, definition.gvk.api_version());
    let is_absent_or =
        |value: &Value, expected: &str| value.as_str().is_none_or(|text| text.is_empty() || text == expected);
    if !review.is_object() || !is_absent_or(&review["kind"], kind) || !is_absent_or(&review["apiVersion"], &version) {
        return Err(ApiError::bad_request(format!("the object provided is not a {kind} of {version}")));
    }
    review["kind"] = kind.clone().into();
    review["apiVersion"] = version.into();
    if !review["metadata"].is_object() {
        review["metadata"] = json!({});
    }
    if !review["spec"].is_object() {
        review["spec"] = json!({});
    }
    Ok(review)
}

fn subject_user(spec: &Value) -> UserInfo {
    let strings =
        |value: &Value| value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    let extra = spec["extra"].as_object().into_iter().flatten().map(|(key, values)| (key.clone(), strings(values)));
    UserInfo {
        name: spec["user"].as_str().unwrap_or_default().to_owned(),
        uid: spec["uid"].as_str().unwrap_or_default().to_owned(),
        groups: strings(&spec["groups"]),
        extra: extra.collect(),
    }
}
