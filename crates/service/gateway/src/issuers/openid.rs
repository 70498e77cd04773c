//! The requests of OpenID Connect's authorization code flow: discovery, tokens, keys and userinfo.

use super::claims::{self, Expected};
use super::failure::{Failure, Problem};
use super::{Attempt, Issuer, IssuerKind, IssuerSettings, Profile, RESERVED, bearer};
use atproto::Url;
use atproto::http::{Request, append_path};
use data_encoding::BASE64;
use http::header;
use jws::UnverifiedToken;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Keeps anonymous visitors from causing requests to the issuer. Keys are not cached, so a rotation applies at once.
const METADATA_TTL: Duration = Duration::from_secs(300);

/// A discovery document.
#[derive(Debug, Deserialize)]
pub(super) struct Metadata {
    issuer: String,
    authorization_endpoint: Url,
    token_endpoint: Url,
    jwks_uri: Url,
    userinfo_endpoint: Option<Url>,
    scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

impl Metadata {
    fn validate(&self, settings: &IssuerSettings) -> Result<(), Failure> {
        if !self.issuer.parse().is_ok_and(|url: Url| url.as_str().trim_end_matches('/') == settings.id()) {
            return Err(Problem::DiscoveryInvalid.with(format!("its issuer is {}", self.issuer)));
        }
        let endpoints = [&self.authorization_endpoint, &self.token_endpoint, &self.jwks_uri];
        for endpoint in endpoints.into_iter().chain(&self.userinfo_endpoint) {
            if endpoint.scheme() != "https" && endpoint.scheme() != settings.url.scheme() {
                return Err(Problem::DiscoveryInvalid.with(format!("its endpoint {endpoint} does not use https")));
            }
        }
        Ok(())
    }

    /// Some issuers need the scope `groups`, and those that do not offer it refuse it.
    fn scope(&self, settings: &IssuerSettings) -> String {
        let mut scopes = vec!["openid"];
        match &settings.scopes {
            Some(chosen) => scopes.extend(chosen.iter().map(String::as_str).filter(|scope| *scope != "openid")),
            None => {
                scopes.extend(["profile", "email"]);
                let offers_groups = self.scopes_supported.iter().flatten().any(|scope| scope == "groups");
                if offers_groups && !settings.allow_groups.is_empty() {
                    scopes.push("groups");
                }
            }
        }
        scopes.join(" ")
    }

    /// Checks the parameter `iss` of a callback (RFC 9207).
    fn check_callback(&self, issuer: Option<&str>) -> Result<(), Failure> {
        let is_required = issuer.is_some() || self.authorization_response_iss_parameter_supported;
        if is_required && issuer != Some(self.issuer.as_str()) {
            return Err(Problem::WrongIssuer.with(format!("the callback's iss is {issuer:?}")));
        }
        Ok(())
    }

    fn offers_basic_authentication(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_ref();
        methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"))
    }
}

async fn discover(issuer: &Issuer) -> Result<Metadata, Failure> {
    let url = append_path(&issuer.settings.url, "/.well-known/openid-configuration");
    let response = issuer.send(Request::get(url.clone())).await?;
    if !response.status.is_success() {
        let problem =
            if response.status.is_server_error() { Problem::IssuerUnavailable } else { Problem::DiscoveryInvalid };
        return Err(problem.with(format!("{url} responds with {}", response.status)));
    }
    let metadata: Option<Metadata> = response.json();
    let metadata = metadata.ok_or_else(|| Problem::DiscoveryInvalid.with(format!("{url} lacks an endpoint")))?;
    metadata.validate(&issuer.settings)?;
    Ok(metadata)
}

async fn cached_metadata(issuer: &Issuer) -> Result<Arc<Metadata>, Failure> {
    let cached = issuer.metadata.lock().clone();
    if let Some((metadata, fetched_at)) = cached
        && fetched_at.elapsed() < METADATA_TTL
    {
        return Ok(metadata);
    }
    let metadata = Arc::new(discover(issuer).await?);
    *issuer.metadata.lock() = Some((metadata.clone(), Instant::now()));
    Ok(metadata)
}

async fn fetch_keys(issuer: &Issuer, metadata: &Metadata) -> Result<Vec<jws::Key>, Failure> {
    let url = &metadata.jwks_uri;
    let response = issuer.send(Request::get(url.clone())).await?;
    if !response.status.is_success() {
        return Err(Problem::IssuerUnavailable.with(format!("{url} responds with {}", response.status)));
    }
    let key_set: Value = response.json().unwrap_or_default();
    let keys = jws::parse_key_set(&key_set);
    if keys.is_empty() {
        return Err(Problem::SignatureUnsupported.with(format!("{url} has no such key")));
    }
    Ok(keys)
}

/// Returns the authorization endpoint with the parameters that only OpenID Connect has.
pub(super) async fn authorization_url(issuer: &Issuer, attempt: &Attempt) -> Result<Url, Failure> {
    let metadata = cached_metadata(issuer).await?;
    let mut url = metadata.authorization_endpoint.clone();
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("scope", &metadata.scope(&issuer.settings))
        .append_pair("nonce", attempt.nonce.expose());
    // Many people also have a personal account there, which the issuer would otherwise select again after a refusal.
    if matches!(issuer.settings.kind, IssuerKind::Google | IssuerKind::Entra) {
        url.query_pairs_mut().append_pair("prompt", "select_account");
    }
    Ok(url)
}

/// Exchanges a code. `fields` are the parameters that OAuth has for it.
pub(super) async fn identify<'a>(
    issuer: &'a Issuer,
    mut fields: Vec<(&'a str, &'a str)>,
    callback_issuer: Option<&str>,
    attempt: &Attempt,
) -> Result<Profile, Failure> {
    let settings = &issuer.settings;
    let metadata = cached_metadata(issuer).await?;
    metadata.check_callback(callback_issuer)?;
    fields.push(("grant_type", "authorization_code"));
    let endpoint = metadata.token_endpoint.clone();
    let request = if metadata.offers_basic_authentication() {
        Request::form(endpoint, &fields).header(header::AUTHORIZATION, basic_credentials(settings))
    } else {
        fields.extend([("client_id", settings.client_id.as_str()), ("client_secret", settings.client_secret.expose())]);
        Request::form(endpoint, &fields)
    };
    let tokens = issuer.request_tokens(request).await?;

    let id_token = verify_signature(issuer, &metadata, tokens["id_token"].as_str().unwrap_or_default()).await?;
    let expected = Expected { issuer: &metadata.issuer, nonce: attempt.nonce.expose(), now: atproto::jwt::now() };
    claims::check(settings, &id_token, &expected)?;
    let profile = claims::profile(settings, &id_token, None)?;
    let is_complete = settings.admits(&profile.evidence) && claims::name(&id_token).is_some();
    // The userinfo of these two adds nothing that the rules use.
    if is_complete || matches!(settings.kind, IssuerKind::Google | IssuerKind::Entra) {
        return Ok(profile);
    }
    let Some(endpoint) = &metadata.userinfo_endpoint else { return Ok(profile) };
    let userinfo = fetch_userinfo(issuer, endpoint, &tokens).await?;
    claims::profile(settings, &id_token, Some(&userinfo))
}

/// RFC 6749, section 2.3.1, encodes both parts.
fn basic_credentials(settings: &IssuerSettings) -> String {
    let id = utf8_percent_encode(&settings.client_id, RESERVED);
    let secret = utf8_percent_encode(settings.client_secret.expose(), RESERVED);
    format!("Basic {}", BASE64.encode(format!("{id}:{secret}").as_bytes()))
}

async fn verify_signature(issuer: &Issuer, metadata: &Metadata, id_token: &str) -> Result<Value, Failure> {
    let malformed = || Problem::IdTokenInvalid.with("it is missing, encrypted, malformed or larger than 16 KiB");
    let token = UnverifiedToken::parse(id_token).ok_or_else(malformed)?;
    if !token.has_supported_algorithm() {
        return Err(Problem::SignatureUnsupported.with("the ID token has another algorithm"));
    }
    let keys = fetch_keys(issuer, metadata).await?;
    token.verify(&keys).ok_or_else(|| Problem::IdTokenInvalid.with("none of the issuer's keys has signed it"))
}

async fn fetch_userinfo(issuer: &Issuer, endpoint: &Url, tokens: &Value) -> Result<Value, Failure> {
    let response = issuer.send(Request::get(endpoint.clone()).header(header::AUTHORIZATION, bearer(tokens))).await?;
    if !response.status.is_success() {
        let problem =
            if response.status.is_server_error() { Problem::IssuerUnavailable } else { Problem::UserinfoInvalid };
        return Err(problem.with(format!("{endpoint} responds with {}", response.status)));
    }
    response.json().ok_or_else(|| Problem::UserinfoInvalid.with("it is not JSON"))
}

/// Checks the issuer without a sign-in, and describes the result.
pub(super) async fn check(issuer: &Issuer) -> Result<String, Failure> {
    let metadata = discover(issuer).await?;
    fetch_keys(issuer, &metadata).await?;
    Ok(format!("{} serves its discovery document and its keys", metadata.issuer))
}

#[cfg(test)]
mod tests {
    use super::super::tests::settings_at;
    use super::*;
    use serde_json::json;

    fn metadata(field: &str, value: Value) -> Metadata {
        let mut document = json!({
            "issuer": "https://id.test/",
            "authorization_endpoint": "https://id.test/authorize",
            "token_endpoint": "https://id.test/token",
            "jwks_uri": "https://id.test/keys",
        });
        document[field] = value;
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn discovery_must_name_the_issuer_and_secure_endpoints() {
        for (field, value, is_valid) in [
            ("issuer", "https://id.test/", true),
            ("issuer", "https://id.test", true),
            ("issuer", "https://id.test/{tenantid}", false),
            ("token_endpoint", "http://id.test/token", false),
            ("authorization_endpoint", "javascript:a()", false),
        ] {
            assert_eq!(
                metadata(field, json!(value)).validate(&settings_at("https://id.test")).is_ok(),
                is_valid,
                "{value}"
            );
        }
    }

    #[test]
    fn the_scope_groups_is_requested_only_if_it_is_offered_and_needed() {
        let offering = metadata("scopes_supported", json!(["openid", "groups"]));
        let mut issuer = settings_at("https://id.test");
        assert_eq!(offering.scope(&issuer), "openid profile email");
        issuer.allow_groups = vec!["staff".into()];
        assert_eq!(offering.scope(&issuer), "openid profile email groups");
        assert_eq!(metadata("scopes_supported", Value::Null).scope(&issuer), "openid profile email");
        issuer.scopes = Some(vec!["openid".into(), "roles".into()]);
        assert_eq!(offering.scope(&issuer), "openid roles");
    }

    #[test]
    fn a_callback_names_its_issuer_if_the_issuer_promises_that() {
        for (is_promised, named, is_valid) in [
            (false, None, true),
            (true, None, false),
            (true, Some("https://id.test/"), true),
            (false, Some("https://other.test/"), false),
        ] {
            let metadata = metadata("authorization_response_iss_parameter_supported", json!(is_promised));
            assert_eq!(metadata.check_callback(named).is_ok(), is_valid, "{is_promised} {named:?}");
        }
    }
}
