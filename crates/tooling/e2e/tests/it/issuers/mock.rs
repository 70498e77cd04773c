//! An issuer on loopback that plays one of several products, with the differences that matter to a client.
//!
//! The parameter `login` of the authorization request names the person. [`OUTSIDER`] is in no admitted group, and has a
//! verified address in the company's domain. Every other login is a member until it is dropped.

use anyhow::Result;
use atproto::jwt::{self, Header};
use atproto::{Curve, SigningKey, Url};
use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Json, Router};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use e2e::gateway::block_on;
use http::{HeaderMap, StatusCode, Uri, header};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::AbortHandle;

pub(crate) const CLIENT_ID: &str = "gateway";
pub(crate) const CLIENT_SECRET: &str = "s3cret/with+signs";
const ENCODED_CREDENTIALS: &str = "gateway:s3cret%2Fwith%2Bsigns";
pub(crate) const OUTSIDER: &str = "eve";
/// A member with more groups than Entra puts into a token.
pub(crate) const IN_MANY_GROUPS: &str = "max";
/// A GitHub user who has not accepted the organization's invitation.
pub(crate) const PENDING: &str = "pat";
const ENTRA_GROUP: &str = "0f1e2d3c-0000-4000-8000-000000000001";

type Fields = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Product {
    Google,
    Entra,
    Keycloak,
    Authelia,
    Gitlab,
    Github,
}

pub(crate) struct Issuer {
    state: Arc<Mutex<IssuerState>>,
    server: AbortHandle,
}

pub(crate) struct IssuerState {
    product: Product,
    pub(crate) url: String,
    key: SigningKey,
    /// The parameters of each authorization request, by its code.
    codes: BTreeMap<String, Fields>,
    /// The same, by their access token.
    access_tokens: BTreeMap<String, Fields>,
    /// The former members.
    pub(crate) dropped: BTreeSet<String>,
    /// Replaces claims of the ID token.
    pub(crate) token_changes: Value,
    /// Replaces claims of the userinfo.
    pub(crate) userinfo_changes: Value,
    /// Signs the ID tokens instead of the published key.
    pub(crate) foreign_key: Option<SigningKey>,
    /// Marks ID tokens as signed with the client's secret, as Authentik does without a signing key.
    pub(crate) uses_shared_secret: bool,
    /// The OAuth error of every token request.
    pub(crate) token_error: Option<&'static str>,
    /// Whether the GitHub organization hides its members from the app.
    pub(crate) is_unapproved: bool,
    pub(crate) is_down: bool,
}

impl Issuer {
    pub(crate) fn start(product: Product) -> Result<Self> {
        let path = match product {
            Product::Entra => "/tenant-id/v2.0",
            Product::Keycloak => "/realms/corp",
            _ => "",
        };
        block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let state = Arc::new(Mutex::new(IssuerState {
                product,
                url: format!("http://{}{path}", listener.local_addr()?),
                key: SigningKey::generate(Curve::P256),
                codes: BTreeMap::new(),
                access_tokens: BTreeMap::new(),
                dropped: BTreeSet::new(),
                token_changes: Value::Null,
                userinfo_changes: Value::Null,
                foreign_key: None,
                uses_shared_secret: false,
                token_error: None,
                is_unapproved: false,
                is_down: false,
            }));
            let router: Router = Router::new().fallback(respond).with_state(state.clone());
            #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
            let server = runtime::spawn(axum::serve(listener, router).into_future()).abort_handle();
            Ok(Self { state, server })
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, IssuerState> {
        self.state.lock()
    }

    /// Returns the table of `--issuers-file` that admits the members.
    pub(crate) fn table(&self, name: &str) -> String {
        let state = self.state();
        let rules = match state.product {
            Product::Google => "type = 'google'\nallow-domains = ['corp.test']".to_owned(),
            Product::Entra => format!("type = 'entra'\nallow-groups = ['{ENTRA_GROUP}']"),
            Product::Keycloak => "allow-groups = ['/engineering/platform']".to_owned(),
            Product::Authelia => "allow-groups = ['staff']".to_owned(),
            Product::Gitlab => "allow-groups = ['corp']".to_owned(),
            Product::Github => "type = 'github'\nallow-groups = ['corp', 'partner/platform']".to_owned(),
        };
        format!("[{name}]\nurl = '{}'\nclient-id = '{CLIENT_ID}'\nclient-secret-file = 'secret'\n{rules}\n", state.url)
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn respond(State(state): State<Arc<Mutex<IssuerState>>>, uri: Uri, headers: HeaderMap, body: String) -> Response {
    let mut state = state.lock();
    if state.is_down {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let access_token = authorization.strip_prefix("Bearer ").unwrap_or_default();
    let grant = state.access_tokens.get(access_token).cloned();
    if let Some(path) = uri.path().strip_prefix("/api/v3") {
        return state.github_api(path, grant.as_ref());
    }
    match (uri.path().rsplit('/').next().unwrap_or_default(), grant) {
        ("openid-configuration", _) => Json(state.discovery()).into_response(),
        ("keys", _) => Json(json!({"keys": [state.key.public_key().to_jwk()]})).into_response(),
        ("authorize", _) => state.authorize(parse_form(uri.query().unwrap_or_default())),
        ("token", _) => state.token(&parse_form(&body), authorization),
        ("access_token", _) => {
            let wants_json = headers.get(header::ACCEPT).is_some_and(|accept| accept == "application/json");
            state.github_token(&parse_form(&body), wants_json)
        }
        ("userinfo", Some(grant)) => Json(state.userinfo(&grant)).into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

fn parse_form(text: &str) -> Fields {
    Url::parse(&format!("http://form.test/?{text}")).unwrap().query_pairs().into_owned().collect()
}

fn field<'a>(fields: &'a Fields, name: &str) -> &'a str {
    fields.get(name).map_or("", String::as_str)
}

fn has_scope(request: &Fields, scope: &str) -> bool {
    field(request, "scope").split(' ').any(|granted| granted == scope)
}

fn merge(claims: &mut Value, changes: &Value) {
    for (name, value) in changes.as_object().into_iter().flatten() {
        claims[name] = value.clone();
    }
}

fn numeric_id(login: &str) -> u32 {
    let [first, second, third, fourth, ..] = atproto::sha256(login);
    u32::from_be_bytes([first, second, third, fourth])
}

impl IssuerState {
    fn is_member(&self, login: &str) -> bool {
        login != OUTSIDER && !self.dropped.contains(login)
    }

    fn scopes(&self) -> &'static [&'static str] {
        match self.product {
            Product::Authelia => &["openid", "profile", "email", "groups"],
            Product::Github => &["read:org"],
            _ => &["openid", "profile", "email"],
        }
    }

    fn discovery(&self) -> Value {
        let url = &self.url;
        let method = if self.product == Product::Entra { "client_secret_post" } else { "client_secret_basic" };
        json!({
            "issuer": url,
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "userinfo_endpoint": format!("{url}/userinfo"),
            "jwks_uri": format!("{url}/keys"),
            "scopes_supported": self.scopes(),
            "token_endpoint_auth_methods_supported": [method],
            "authorization_response_iss_parameter_supported": self.product == Product::Keycloak,
        })
    }

    fn authorize(&mut self, request: Fields) -> Response {
        let is_code_flow = self.product == Product::Github || field(&request, "response_type") == "code";
        let has_challenge = field(&request, "code_challenge_method") == "S256";
        if field(&request, "client_id") != CLIENT_ID || !is_code_flow || !has_challenge {
            return StatusCode::BAD_REQUEST.into_response();
        }
        let mut callback: Url = field(&request, "redirect_uri").parse().unwrap();
        callback.query_pairs_mut().append_pair("state", field(&request, "state"));
        if self.product == Product::Keycloak {
            callback.query_pairs_mut().append_pair("iss", &self.url);
        }
        if field(&request, "scope").split_whitespace().all(|scope| self.scopes().contains(&scope)) {
            let code = atproto::random_token();
            callback.query_pairs_mut().append_pair("code", &code);
            self.codes.insert(code, request);
        } else {
            callback.query_pairs_mut().append_pair("error", "invalid_scope");
        }
        Redirect::to(callback.as_str()).into_response()
    }

    /// Spends a code, and returns an access token and the authorization request.
    fn redeem(&mut self, form: &Fields) -> Option<(String, Fields)> {
        let request = self.codes.remove(field(form, "code"))?;
        let has_verifier = atproto::sha256_base64url(field(form, "code_verifier")) == field(&request, "code_challenge");
        if !has_verifier || field(form, "redirect_uri") != field(&request, "redirect_uri") {
            return None;
        }
        let access_token = atproto::random_token();
        self.access_tokens.insert(access_token.clone(), request.clone());
        Some((access_token, request))
    }

    fn token(&mut self, form: &Fields, authorization: &str) -> Response {
        let is_client = match self.product {
            Product::Entra => field(form, "client_id") == CLIENT_ID && field(form, "client_secret") == CLIENT_SECRET,
            _ => authorization == format!("Basic {}", BASE64.encode(ENCODED_CREDENTIALS.as_bytes())),
        };
        let refuse = |status: StatusCode, error: &str| (status, Json(json!({"error": error}))).into_response();
        if !is_client {
            return refuse(StatusCode::UNAUTHORIZED, "invalid_client");
        }
        if let Some(error) = self.token_error {
            return refuse(StatusCode::BAD_REQUEST, error);
        }
        if field(form, "grant_type") != "authorization_code" {
            return refuse(StatusCode::BAD_REQUEST, "unsupported_grant_type");
        }
        let Some((access_token, request)) = self.redeem(form) else {
            return refuse(StatusCode::BAD_REQUEST, "invalid_grant");
        };
        let id_token = self.sign(&self.id_token_claims(&request));
        Json(json!({"access_token": access_token, "token_type": "Bearer", "id_token": id_token})).into_response()
    }

    fn sign(&self, claims: &Value) -> String {
        let token = jwt::sign(self.foreign_key.as_ref().unwrap_or(&self.key), Header::with_type("JWT"), claims);
        if !self.uses_shared_secret {
            return token.expose().to_owned();
        }
        let (_, rest) = token.expose().split_once('.').unwrap();
        format!("{}.{rest}", BASE64URL_NOPAD.encode(br#"{"alg":"HS256"}"#))
    }

    fn id_token_claims(&self, request: &Fields) -> Value {
        let login = field(request, "login");
        let is_member = self.is_member(login);
        let email = format!("{login}@corp.test");
        let mut claims = match self.product {
            Product::Google => {
                let hosted_domain = is_member.then_some("corp.test");
                let issuer = self.url.trim_start_matches("http://");
                json!({"iss": issuer, "azp": CLIENT_ID, "email": email, "email_verified": true, "hd": hosted_domain})
            }
            Product::Entra => {
                let group = if is_member { ENTRA_GROUP } else { "0f1e2d3c-0000-4000-8000-000000000002" };
                let mut claims = json!({"oid": numeric_id(login).to_string(), "tid": "tenant-id", "email": email});
                if login == IN_MANY_GROUPS {
                    claims["_claim_names"] = json!({"groups": "src1"});
                } else {
                    claims["groups"] = json!([group]);
                }
                claims
            }
            Product::Keycloak => {
                let group = if is_member { "/engineering/platform" } else { "/sales/platform" };
                json!({"azp": CLIENT_ID, "preferred_username": login, "groups": [group]})
            }
            Product::Gitlab => {
                let group = if is_member { "corp/platform" } else { "other/corp" };
                json!({"preferred_username": login, "groups_direct": [group]})
            }
            Product::Authelia | Product::Github => json!({}),
        };
        if claims["iss"].is_null() {
            claims["iss"] = json!(self.url);
        }
        let nonce = field(request, "nonce");
        merge(&mut claims, &json!({"sub": login, "aud": CLIENT_ID, "nonce": nonce, "exp": jwt::now() + 3600}));
        merge(&mut claims, &self.token_changes);
        claims
    }

    fn userinfo(&self, request: &Fields) -> Value {
        let login = field(request, "login");
        let is_member = self.is_member(login);
        let mut claims = json!({"sub": login, "email": format!("{login}@corp.test"), "email_verified": true});
        if self.product == Product::Authelia && has_scope(request, "groups") {
            claims["groups"] = if is_member { json!(["staff"]) } else { json!(["guests"]) };
        }
        if self.product == Product::Gitlab {
            claims["groups"] =
                if is_member { json!(["corp", "corp/platform"]) } else { json!(["other", "other/corp"]) };
        }
        merge(&mut claims, &self.userinfo_changes);
        claims
    }

    /// GitHub responds with a form unless JSON is requested, and with the status 200 even for an error.
    fn github_token(&mut self, form: &Fields, wants_json: bool) -> Response {
        let is_client = field(form, "client_id") == CLIENT_ID && field(form, "client_secret") == CLIENT_SECRET;
        let (name, value) = match self.redeem(form) {
            _ if !is_client => ("error", "incorrect_client_credentials".to_owned()),
            Some((access_token, _)) => ("access_token", access_token),
            None => ("error", "bad_verification_code".to_owned()),
        };
        if wants_json { Json(json!({name: value})).into_response() } else { format!("{name}={value}").into_response() }
    }

    /// The members are in the organization `corp`, except that `tom` is in the team `partner/platform`.
    fn github_api(&self, path: &str, request: Option<&Fields>) -> Response {
        let Some(request) = request else { return StatusCode::UNAUTHORIZED.into_response() };
        let login = field(request, "login");
        if path == "/user" {
            return Json(json!({"id": numeric_id(login), "login": login})).into_response();
        }
        let own_path = match login {
            "tom" => "/orgs/partner/teams/platform/memberships/tom",
            _ => "/user/memberships/orgs/corp",
        };
        if path != own_path || self.is_unapproved || !self.is_member(login) || !has_scope(request, "read:org") {
            return (StatusCode::NOT_FOUND, Json(json!({"message": "Not Found"}))).into_response();
        }
        Json(json!({"state": if login == PENDING { "pending" } else { "active" }, "role": "member"})).into_response()
    }
}
