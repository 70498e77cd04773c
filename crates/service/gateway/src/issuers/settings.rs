//! The settings of an issuer, their validation, and the rules that admit its people.

use super::Evidence;
use atproto::{Handle, Secret, Url};
use data_encoding::HEXLOWER;
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use std::time::Duration;

pub(super) const DEFAULT_GROUPS_CLAIM: &str = "groups";
const DAY_SECS: u64 = 86_400;
const MAX_AGE_LIMIT: Duration = Duration::from_secs(30 * DAY_SECS);
const TOKEN_MAX_AGE_LIMIT: Duration = Duration::from_secs(366 * DAY_SECS);
const MAX_NAME_BYTES: usize = 32;
const MAX_GROUPS: usize = 64;
/// Each one costs a request at each sign-in.
const MAX_GITHUB_GROUPS: usize = 16;

/// The issuers that need special treatment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IssuerKind {
    /// Any other OpenID Connect issuer.
    Oidc,
    /// Google. Only the claim `hd` proves a domain, and tokens have no groups.
    Google,
    /// One tenant of Microsoft Entra ID. The claim `oid` identifies a person, and addresses are not verified.
    Entra,
    /// Keycloak. Groups are paths.
    Keycloak,
    /// GitHub or GitHub Enterprise, which have no ID tokens. Groups are `ORGANIZATION` or `ORGANIZATION/TEAM`.
    Github,
}

impl IssuerKind {
    /// Returns the kind that the host of a public service requires.
    fn of_host(url: &Url) -> Option<Self> {
        match url.host_str()? {
            "accounts.google.com" => Some(Self::Google),
            "login.microsoftonline.com" | "login.microsoftonline.us" | "sts.windows.net" => Some(Self::Entra),
            "github.com" => Some(Self::Github),
            _ => None,
        }
    }
}

/// The settings of an issuer. The defaults admit no person.
#[derive(Clone, Debug)]
pub struct IssuerSettings {
    /// The name in the redirect URI and in the names of its people.
    pub name: String,
    /// The issuer's URL. It is a part of each person's identity.
    pub url: Url,
    /// The default follows from `url`.
    pub kind: IssuerKind,
    /// The text of the button on the sign-in page.
    pub label: String,
    /// The gateway's ID at the issuer.
    pub client_id: String,
    /// The gateway's secret at the issuer.
    pub client_secret: Secret,
    /// CAs to trust in addition to the system's.
    pub ca_certificates: Vec<CertificateDer<'static>>,
    /// The scopes besides `openid`. The default is `profile`, `email` and, if it is offered and needed, `groups`.
    pub scopes: Option<Vec<String>>,
    /// The claim with the person's groups: its name, or a path with dots.
    pub groups_claim: String,
    /// Admits the members of these groups.
    pub allow_groups: Vec<String>,
    /// Admits the people with a verified address in one of these domains.
    pub allow_domains: Vec<String>,
    /// Admits these subjects.
    pub allow_subjects: Vec<String>,
    /// Admits all people of the issuer.
    pub allow_anyone: bool,
    /// States that the issuer sets `email_verified` only for addresses that it has verified.
    pub trust_email_verified: bool,
    /// The time after a person's last sign-in at which their sessions and kubeconfigs stop working.
    pub max_age: Duration,
    /// The time after a person's last sign-in at which their tokens for pipelines and registries stop working.
    pub token_max_age: Duration,
}

/// The settings of an issuer are invalid or unsafe.
#[derive(Debug, thiserror::Error)]
#[error("the issuer {name:?} is invalid: {reason}")]
pub struct InvalidIssuer {
    name: String,
    reason: String,
}

impl IssuerSettings {
    /// Returns the defaults.
    pub fn new(name: &str, url: Url, client_id: &str, client_secret: Secret) -> Self {
        let kind_of_path = if url.path().contains("/realms/") { IssuerKind::Keycloak } else { IssuerKind::Oidc };
        let kind = IssuerKind::of_host(&url).unwrap_or(kind_of_path);
        let label = match kind {
            IssuerKind::Google => "Google",
            IssuerKind::Entra => "Microsoft",
            IssuerKind::Github => "GitHub",
            IssuerKind::Oidc | IssuerKind::Keycloak => name,
        };
        Self {
            name: name.to_owned(),
            url,
            kind,
            label: label.to_owned(),
            client_id: client_id.to_owned(),
            client_secret,
            ca_certificates: Vec::new(),
            scopes: None,
            groups_claim: DEFAULT_GROUPS_CLAIM.to_owned(),
            allow_groups: Vec::new(),
            allow_domains: Vec::new(),
            allow_subjects: Vec::new(),
            allow_anyone: false,
            trust_email_verified: false,
            max_age: Duration::from_secs(DAY_SECS),
            token_max_age: Duration::from_secs(30 * DAY_SECS),
        }
    }

    /// The URL without a final slash, which some issuers have and operators omit.
    pub(super) fn id(&self) -> &str {
        self.url.as_str().trim_end_matches('/')
    }

    pub(super) fn has_rules(&self) -> bool {
        let lists = [&self.allow_groups, &self.allow_domains, &self.allow_subjects];
        self.allow_anyone || lists.iter().any(|list| !list.is_empty())
    }

    pub(super) fn admits(&self, evidence: &Evidence) -> bool {
        self.allow_anyone
            || self.allow_subjects.contains(&evidence.subject)
            || evidence.groups.iter().any(|group| self.allow_groups.contains(group))
            || evidence.domain.as_deref().is_some_and(|domain| self.lists_domain(domain))
    }

    pub(super) fn lists_domain(&self, domain: &str) -> bool {
        self.allow_domains.iter().any(|listed| listed.eq_ignore_ascii_case(domain))
    }

    pub(super) fn fingerprint(&self) -> String {
        let public = Self { client_secret: Secret::new(""), ca_certificates: Vec::new(), ..self.clone() };
        format!("{}:{}", self.name, HEXLOWER.encode(&atproto::sha256(format!("{public:?}"))[..4]))
    }

    pub(super) fn invalid(&self, reason: impl Into<String>) -> InvalidIssuer {
        InvalidIssuer { name: self.name.clone(), reason: reason.into() }
    }

    pub(super) fn validate(&self) -> Result<(), InvalidIssuer> {
        self.validate_client()?;
        self.validate_rules()?;
        self.validate_for_kind()
    }

    fn require(&self, condition: bool, reason: &str) -> Result<(), InvalidIssuer> {
        if condition { Ok(()) } else { Err(self.invalid(reason)) }
    }

    fn validate_client(&self) -> Result<(), InvalidIssuer> {
        let Self { name, url, .. } = self;
        let is_name = name.len() <= MAX_NAME_BYTES
            && name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        self.require(
            is_name,
            "its name must have 1 to 32 lowercase letters, digits or hyphens, and start with a letter",
        )?;
        self.require(name != "did", "the names of its people would look like DIDs; choose another name")?;
        let is_loopback = matches!(url.host_str(), Some("127.0.0.1" | "[::1]" | "localhost"));
        let is_secure = url.scheme() == "https" || (url.scheme() == "http" && is_loopback);
        self.require(is_secure, "`url` must use https, except on loopback")?;
        let has_credentials = !url.username().is_empty() || url.password().is_some();
        let is_plain = url.query().is_none() && url.fragment().is_none() && !has_credentials;
        self.require(is_plain, "`url` must have no query, fragment or credentials")?;
        self.require(!url.path().contains("/.well-known/"), "`url` must end before /.well-known/")?;
        let is_right_kind = IssuerKind::of_host(url).is_none_or(|kind| kind == self.kind);
        self.require(is_right_kind, "`type` does not match the host of `url`; remove `type`")?;
        self.require(!self.label.trim().is_empty(), "`label` is empty")?;
        self.require(!self.client_id.is_empty(), "`client-id` is empty")?;
        self.require(!self.client_secret.expose().is_empty(), "the file of `client-secret-file` is empty")
    }

    fn validate_rules(&self) -> Result<(), InvalidIssuer> {
        self.require(self.allow_groups.len() <= MAX_GROUPS, "`allow-groups` can have at most 64 entries")?;
        let has_empty_entry = self.allow_groups.iter().chain(&self.allow_subjects).any(String::is_empty);
        self.require(!has_empty_entry, "`allow-groups` or `allow-subjects` has an empty entry")?;
        let has_only_domains = self.allow_domains.iter().all(|domain| domain.parse::<Handle>().is_ok());
        self.require(has_only_domains, "`allow-domains` must have domains such as example.com, without @ or *")?;
        let is_max_age_valid = !self.max_age.is_zero() && self.max_age <= MAX_AGE_LIMIT;
        self.require(is_max_age_valid, "`max-age` must be from 1s to 30d")?;
        let is_token_age_valid = (self.max_age..=TOKEN_MAX_AGE_LIMIT).contains(&self.token_max_age);
        self.require(is_token_age_valid, "`token-max-age` must be from `max-age` to 366d")
    }

    /// Refuses the rules that would admit the wrong people at this kind of issuer, or could never match.
    fn validate_for_kind(&self) -> Result<(), InvalidIssuer> {
        let groups_are = |is_valid: fn(&str) -> bool| {
            self.groups_claim != DEFAULT_GROUPS_CLAIM || self.allow_groups.iter().all(|group| is_valid(group))
        };
        match self.kind {
            IssuerKind::Oidc => self.validate_trust_in_addresses(),
            IssuerKind::Keycloak => {
                self.require(
                    groups_are(|group| group.starts_with('/')),
                    "`allow-groups` must have full paths such as /engineering/platform, because Keycloak's subgroups \
                     can share a name",
                )?;
                self.validate_trust_in_addresses()
            }
            IssuerKind::Google => self.require(
                self.allow_groups.is_empty(),
                "Google's tokens have no groups; replace `allow-groups` with `allow-domains` or `allow-subjects`",
            ),
            IssuerKind::Entra => {
                let tenant = self.url.path().split('/').nth(1).unwrap_or_default();
                self.require(
                    !matches!(tenant, "" | "common" | "organizations" | "consumers"),
                    "`url` must name one tenant, as in https://login.microsoftonline.com/TENANT_ID/v2.0",
                )?;
                self.require(
                    self.allow_domains.is_empty() && !self.allow_anyone,
                    "Entra does not verify addresses, and also signs in a tenant's guests; replace `allow-domains` \
                     and `allow-anyone` with `allow-groups`",
                )?;
                self.require(groups_are(is_guid), "`allow-groups` must have the groups' object IDs, in lower case")
            }
            IssuerKind::Github => {
                self.require(self.url.path() == "/", "`url` must have no path, as in https://github.com")?;
                self.require(
                    self.allow_domains.is_empty(),
                    "a GitHub user keeps an address after leaving its company; replace `allow-domains` with \
                     `allow-groups`",
                )?;
                self.require(
                    self.scopes.is_none() && self.groups_claim == DEFAULT_GROUPS_CLAIM,
                    "`scopes` and `groups-claim` do not apply to GitHub",
                )?;
                self.require(
                    groups_are(is_github_group) && self.allow_groups.len() <= MAX_GITHUB_GROUPS,
                    "`allow-groups` can have up to 16 entries of the form ORGANIZATION or ORGANIZATION/TEAM_SLUG",
                )?;
                self.require(
                    self.allow_subjects.iter().all(|subject| subject.parse::<u64>().is_ok()),
                    "`allow-subjects` must have numeric user IDs, because a login can pass to another user",
                )
            }
        }
    }

    fn validate_trust_in_addresses(&self) -> Result<(), InvalidIssuer> {
        self.require(
            self.allow_domains.is_empty() || self.trust_email_verified,
            "`allow-domains` relies on the claim email_verified, which Authelia, Authentik, Dex and Pocket ID can set \
             for an address that a user has typed. Use `allow-groups`, or set `trust-email-verified = true` if your \
             users cannot choose their address",
        )
    }
}

fn is_guid(text: &str) -> bool {
    text.len() == 36 && text.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f' | '-'))
}

fn is_github_group(text: &str) -> bool {
    let is_slug = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    text.splitn(2, '/').all(is_slug)
}

#[cfg(test)]
mod tests {
    use super::super::tests::settings_at;
    use super::*;

    const ENTRA: &str = "https://login.microsoftonline.com/tenant/v2.0";
    type Change = fn(&mut IssuerSettings);

    #[test]
    fn unsafe_settings_are_refused_with_their_name() {
        let cases: [(&str, Change, &str); 17] = [
            ("http://id.test", |_| {}, "`url` must use https"),
            ("https://id.test/.well-known/openid-configuration", |_| {}, "`url` must end before"),
            ("https://id.test", |issuer| issuer.name = "did".into(), "look like DIDs"),
            ("https://id.test", |issuer| issuer.name = "a.test".into(), "its name must have"),
            ("https://id.test", |issuer| issuer.max_age = Duration::ZERO, "`max-age`"),
            ("https://id.test", |issuer| issuer.token_max_age = Duration::ZERO, "`token-max-age`"),
            ("https://id.test", |issuer| issuer.allow_domains = vec!["a.test".into()], "`trust-email-verified"),
            ("https://id.test", |issuer| issuer.allow_domains = vec!["@a.test".into()], "without @"),
            ("https://id.test/realms/a", |issuer| issuer.allow_groups = vec!["staff".into()], "full paths"),
            ("https://accounts.google.com", |issuer| issuer.kind = IssuerKind::Oidc, "`type`"),
            ("https://accounts.google.com", |issuer| issuer.allow_groups = vec!["staff".into()], "have no groups"),
            ("https://login.microsoftonline.com/common/v2.0", |_| {}, "one tenant"),
            (ENTRA, |issuer| issuer.allow_domains = vec!["a.test".into()], "does not verify addresses"),
            (ENTRA, |issuer| issuer.allow_anyone = true, "guests"),
            (ENTRA, |issuer| issuer.allow_groups = vec!["staff".into()], "object IDs"),
            ("https://github.com", |issuer| issuer.allow_groups = vec!["a/../b".into()], "ORGANIZATION/TEAM_SLUG"),
            ("https://github.com", |issuer| issuer.allow_subjects = vec!["ann".into()], "numeric user IDs"),
        ];
        for (url, change, expected) in cases {
            let mut issuer = settings_at(url);
            change(&mut issuer);
            let error = issuer.validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_defaults_are_valid_and_admit_no_person() {
        let evidence = Evidence { subject: "1".into(), groups: vec!["staff".into()], domain: Some("a.test".into()) };
        for url in ["https://id.test", "http://127.0.0.1:1/realms/a", ENTRA, "https://github.com"] {
            let issuer = settings_at(url);
            issuer.validate().unwrap();
            assert!(!issuer.has_rules() && !issuer.admits(&evidence), "{url}");
        }
    }
}
