//! Sign-in through OpenID Connect issuers and GitHub, which the operator configures.
//!
//! A person is an issuer and a subject, from which [`Did::from_issuer`] derives the DID of their account. The gateway
//! contacts the issuer only during a sign-in, and keeps none of its tokens, because a refresh does not check the person
//! at every issuer. Access ends when the last sign-in is too old; see [`AccessLevel`].

mod claims;
mod failure;
pub(crate) mod flow;
mod github;
mod openid;
mod settings;

pub use settings::{InvalidIssuer, IssuerKind, IssuerSettings};

use self::failure::{Failure, Problem};
use atproto::http::{Request, Response};
use atproto::oauth::CallbackParams;
use atproto::{Did, HttpClient, HttpOptions, Secret, Url};
use http::{StatusCode, header};
use jiff::Timestamp;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;
use std::time::Instant;

/// The name of an issuer follows this path in its redirect URI. With one URI for each issuer, no issuer can pass its
/// response off as that of another.
pub(crate) const CALLBACK_PREFIX: &str = "/oauth/callback/";
const MAX_ISSUERS: usize = 16;
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_NAME_CHARS: usize = 100;
/// The characters that need percent-encoding in a part of a URL.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The issuers through which people sign in. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Issuers(Vec<Arc<Issuer>>);

#[derive(Debug)]
struct Issuer {
    settings: IssuerSettings,
    http: HttpClient,
    /// The discovery document, and the time at which it was fetched.
    metadata: Mutex<Option<(Arc<openid::Metadata>, Instant)>>,
}

/// The result of checking an issuer.
#[derive(Debug)]
pub struct IssuerReport {
    /// The name of the issuer in the configuration.
    pub name: String,
    /// The observed state.
    pub message: String,
    /// The action for the operator, if the check failed.
    pub fix: Option<&'static str>,
    /// Whether the configuration has rules that admit people of this issuer.
    pub has_rules: bool,
}

/// The last sign-in of a person.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Person {
    pub(crate) did: Did,
    /// The [ID](IssuerSettings::id) of the issuer.
    issuer: String,
    /// `ISSUER:NAME`, for display. The person may have chosen the name, so it identifies no account.
    pub(crate) name: String,
    evidence: Evidence,
    pub(crate) signed_in_at: Timestamp,
}

/// The facts about a person that the operator's rules use. They are stored, so that a change of the rules applies
/// without a new sign-in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Evidence {
    subject: String,
    /// Those of the person's groups that the rules named at the sign-in.
    groups: Vec<String>,
    /// The verified domain, in lower case.
    domain: Option<String>,
}

/// The issuer's description of the person who is signing in.
#[derive(Debug)]
struct Profile {
    name: String,
    evidence: Evidence,
    /// The most likely cause, if the rules do not admit the person.
    refusal: Problem,
}

/// The secrets of one authorization request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Attempt {
    nonce: Secret,
    code_verifier: Secret,
}

/// The uses of a person's account that still work. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AccessLevel {
    /// The issuer was removed, or the rules do not admit the person.
    None,
    /// The account's members can use it.
    Members,
    /// The person's tokens for pipelines and registries work, until `token_max_age` after the last sign-in.
    Tokens,
    /// The person's sessions work, until `max_age` after the last sign-in.
    Sessions,
}

impl Issuers {
    /// Validates the settings. It contacts no issuer.
    pub fn new(all_settings: Vec<IssuerSettings>) -> Result<Self, InvalidIssuer> {
        let mut issuers: Vec<Arc<Issuer>> = Vec::new();
        for settings in all_settings {
            settings.validate()?;
            if issuers.len() == MAX_ISSUERS {
                return Err(settings.invalid(format!("a gateway can have at most {MAX_ISSUERS} issuers")));
            }
            for other in &issuers {
                if other.settings.name == settings.name || other.settings.id() == settings.id() {
                    let reason = format!("its name or `url` is also that of {}; merge the two", other.settings.name);
                    return Err(settings.invalid(reason));
                }
            }
            issuers.push(Arc::new(Issuer::new(settings)));
        }
        Ok(Self(issuers))
    }

    /// Whether an issuer has a rule that admits people.
    pub fn has_rules(&self) -> bool {
        self.0.iter().any(|issuer| issuer.settings.has_rules())
    }

    /// Whether an issuer admits all of its users.
    pub fn admits_anyone(&self) -> bool {
        self.0.iter().any(|issuer| issuer.settings.allow_anyone)
    }

    /// Returns a name and a checksum for each issuer, on which replicas must agree. The secrets are not part of it.
    pub fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(|issuer| issuer.settings.fingerprint()).collect()
    }

    /// Contacts each issuer, without signing in.
    pub async fn check(&self) -> Vec<IssuerReport> {
        let mut checks = Vec::new();
        for issuer in &self.0 {
            checks.push(issuer.check());
        }
        futures_util::future::join_all(checks).await
    }

    pub(crate) fn access_level(&self, person: &Person, now: Timestamp) -> AccessLevel {
        if self.settings_that_admit(person).is_none() {
            AccessLevel::None
        } else if now < self.end_of(person, AccessLevel::Sessions) {
            AccessLevel::Sessions
        } else if now < self.end_of(person, AccessLevel::Tokens) {
            AccessLevel::Tokens
        } else {
            AccessLevel::Members
        }
    }

    /// Returns the time at which the person loses `level`, unless they sign in again.
    pub(crate) fn end_of(&self, person: &Person, level: AccessLevel) -> Timestamp {
        let Some(settings) = self.settings_that_admit(person) else { return person.signed_in_at };
        match level {
            AccessLevel::Sessions => person.signed_in_at + settings.max_age,
            AccessLevel::Tokens => person.signed_in_at + settings.token_max_age,
            AccessLevel::Members | AccessLevel::None => Timestamp::MAX,
        }
    }

    fn settings_that_admit(&self, person: &Person) -> Option<&IssuerSettings> {
        let mut all_settings = self.0.iter().map(|issuer| &issuer.settings);
        all_settings.find(|settings| settings.id() == person.issuer && settings.admits(&person.evidence))
    }

    fn named(&self, name: &str) -> Option<&Arc<Issuer>> {
        self.0.iter().find(|issuer| issuer.settings.name == name)
    }
}

impl Issuer {
    fn new(settings: IssuerSettings) -> Self {
        let mut options = HttpOptions::loopback();
        if settings.url.scheme() == "https" {
            // The operator has chosen the issuer, so it may have a private address. This range includes IPv4.
            options.allowed_networks.push("::/0".parse().expect("the range is valid"));
        }
        options.extra_roots.clone_from(&settings.ca_certificates);
        options.max_response_bytes = MAX_RESPONSE_BYTES;
        Self { settings, http: HttpClient::new(options), metadata: Mutex::default() }
    }

    fn callback_path(&self) -> String {
        format!("{CALLBACK_PREFIX}{}", self.settings.name)
    }

    /// Returns the URL of the page at which the person signs in.
    async fn authorization_url(&self, redirect_uri: &Url, state: &str, attempt: &Attempt) -> Result<Url, Failure> {
        let mut url = match self.settings.kind {
            IssuerKind::Github => github::authorization_url(&self.settings),
            _ => openid::authorization_url(self, attempt).await?,
        };
        url.query_pairs_mut()
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", redirect_uri.as_str())
            .append_pair("state", state)
            .append_pair("code_challenge", &atproto::sha256_base64url(attempt.code_verifier.expose()))
            .append_pair("code_challenge_method", "S256");
        Ok(url)
    }

    /// Exchanges the code of a callback, and returns the verified description of the person.
    async fn identify(
        &self,
        redirect_uri: &Url,
        params: &CallbackParams,
        attempt: &Attempt,
    ) -> Result<Profile, Failure> {
        let code = match (&params.error, &params.code) {
            (None, Some(code)) => code,
            (error, _) => {
                let error = error.as_deref().unwrap_or("no code");
                return Err(Failure::of_authorization(error, params.error_description.as_deref().unwrap_or_default()));
            }
        };
        let fields = vec![
            ("code", code.expose()),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", attempt.code_verifier.expose()),
        ];
        match self.settings.kind {
            IssuerKind::Github => github::identify(self, fields).await,
            _ => openid::identify(self, fields, params.iss.as_deref(), attempt).await,
        }
    }

    fn person(&self, profile: Profile, signed_in_at: Timestamp) -> Person {
        let issuer = self.settings.id().to_owned();
        Person {
            did: Did::from_issuer(&issuer, &profile.evidence.subject),
            issuer,
            name: display_name(&self.settings.name, &profile.name),
            evidence: profile.evidence,
            signed_in_at,
        }
    }

    async fn check(&self) -> IssuerReport {
        let observed = match self.settings.kind {
            IssuerKind::Github => github::check(self).await,
            _ => openid::check(self).await,
        };
        let (message, fix) = match observed {
            Ok(message) => (message, None),
            Err(failure) => (failure.to_string(), Some(failure.problem.fix())),
        };
        IssuerReport { name: self.settings.name.clone(), message, fix, has_rules: self.settings.has_rules() }
    }

    async fn send(&self, request: Request) -> Result<Response, Failure> {
        // GitHub's token endpoint responds with a form unless JSON is requested.
        let response = self.http.send(request.header(header::ACCEPT, "application/json")).await;
        response.map_err(|error| Problem::IssuerUnavailable.with(error))
    }

    /// Sends a request to the token endpoint. GitHub reports its errors with the status 200.
    async fn request_tokens(&self, request: Request) -> Result<Value, Failure> {
        let response = self.send(request).await?;
        let body: Value = response.json().unwrap_or_default();
        if let Some(error) = body["error"].as_str() {
            return Err(Failure::of_token_request(error, body["error_description"].as_str().unwrap_or_default()));
        }
        let detail = format!("the token endpoint responded with {} and no token", response.status);
        match response.status {
            StatusCode::OK if body["access_token"].is_string() => Ok(body),
            StatusCode::UNAUTHORIZED => Err(Problem::ClientRefused.with(detail)),
            status if status.is_server_error() => Err(Problem::IssuerUnavailable.with(detail)),
            _ => Err(Problem::CodeRefused.with(detail)),
        }
    }
}

/// Returns the Authorization header for the access token in a response of the token endpoint.
fn bearer(tokens: &Value) -> String {
    format!("Bearer {}", tokens["access_token"].as_str().unwrap_or_default())
}

/// The colon keeps the result from being a handle, and the issuer's name keeps it from being a DID.
fn display_name(issuer: &str, name: &str) -> String {
    let replace = |c: char| if c.is_ascii_alphanumeric() || "._@+-".contains(c) { c } else { '_' };
    let name: String = name.chars().take(MAX_NAME_CHARS).map(replace).collect();
    format!("{issuer}:{name}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    pub(super) fn settings_at(url: &str) -> IssuerSettings {
        IssuerSettings::new("corp", url.parse().unwrap(), "client", Secret::new("secret"))
    }

    #[test]
    fn access_falls_with_the_age_of_the_sign_in_and_ends_with_its_rule() {
        let with_group = |url: &str, group: &str| {
            let mut settings = settings_at(url);
            settings.allow_groups = vec![group.to_owned()];
            Issuers::new(vec![settings]).unwrap()
        };
        let issuers = with_group("https://id.test", "staff");
        let evidence = Evidence { subject: "1".into(), groups: vec!["staff".into()], domain: None };
        let profile = Profile { name: "ann".into(), evidence, refusal: Problem::NotAdmitted };
        let start = Timestamp::UNIX_EPOCH;
        let person = issuers.0[0].person(profile, start);
        for (hours, expected) in [
            (23, AccessLevel::Sessions),
            (24, AccessLevel::Tokens),
            (719, AccessLevel::Tokens),
            (720, AccessLevel::Members),
        ] {
            assert_eq!(issuers.access_level(&person, start + Duration::from_secs(hours * 3600)), expected, "{hours}");
        }
        assert_eq!(with_group("https://id.test/", "staff").access_level(&person, start), AccessLevel::Sessions);
        let changed =
            [Issuers::default(), with_group("https://id.test", "sales"), with_group("https://a.test", "staff")];
        for issuers in changed {
            assert_eq!(issuers.access_level(&person, start), AccessLevel::None);
        }
    }

    #[test]
    fn a_name_is_neither_a_handle_nor_a_did() {
        for (name, expected) in [
            ("alice.example.com", "corp:alice.example.com"),
            ("did:plc:abc", "corp:did_plc_abc"),
            ("\u{202e}ann\n<b>", "corp:_ann__b_"),
        ] {
            assert_eq!(display_name("corp", name), expected);
            assert!(atproto::AtIdentifier::from_input(expected).is_err(), "{expected}");
        }
    }

    #[test]
    fn two_issuers_cannot_share_a_url() {
        let mut other = settings_at("https://id.test/");
        other.name = "other".into();
        let error = Issuers::new(vec![settings_at("https://id.test"), other]).unwrap_err();
        assert!(error.to_string().contains("also that of corp"), "{error}");
    }
}
