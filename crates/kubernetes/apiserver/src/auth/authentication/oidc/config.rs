//! Parses the `AuthenticationConfiguration` file (`apiserver.config.k8s.io`).

use serde::Deserialize;

/// API versions of the file.
const VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1"];

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    jwt: Vec<JwtAuthenticator>,
}

/// One issuer, with the rules that map its tokens to users.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct JwtAuthenticator {
    pub(super) issuer: Issuer,
    /// An extension to the Kubernetes format: the clusters on this server in which the users are valid, or `*` for all.
    /// Defaults to `root`, the operator's management cluster.
    #[serde(default)]
    pub(super) clusters: Vec<String>,
    #[serde(default)]
    pub(super) claim_validation_rules: Vec<ClaimRule>,
    pub(super) claim_mappings: Mappings,
    #[serde(default)]
    pub(super) user_validation_rules: Vec<UserRule>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Issuer {
    pub(super) url: String,
    #[serde(rename = "discoveryURL", default)]
    pub(super) discovery_url: String,
    /// The CA certificates that verify the issuer, as PEM. If empty, the system's CA certificates are used.
    #[serde(default)]
    pub(super) certificate_authority: String,
    pub(super) audiences: Vec<String>,
    #[serde(default)]
    audience_match_policy: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ClaimRule {
    #[serde(default)]
    pub(super) claim: String,
    #[serde(default)]
    pub(super) required_value: String,
    #[serde(default)]
    pub(super) expression: String,
    #[serde(default)]
    pub(super) message: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct UserRule {
    pub(super) expression: String,
    #[serde(default)]
    pub(super) message: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Mappings {
    pub(super) username: Mapping,
    #[serde(default)]
    pub(super) groups: Mapping,
    #[serde(default)]
    pub(super) uid: Mapping,
    #[serde(default)]
    pub(super) extra: Vec<Extra>,
}

/// A claim with a prefix, or an expression.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Mapping {
    #[serde(default)]
    pub(super) claim: String,
    pub(super) prefix: Option<String>,
    #[serde(default)]
    pub(super) expression: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Extra {
    pub(super) key: String,
    pub(super) value_expression: String,
}

/// Parses and validates the file, which is YAML or JSON.
pub(super) fn parse(text: &str) -> Result<Vec<JwtAuthenticator>, String> {
    let file: File = yaml_serde::from_str(text).map_err(|error| error.to_string())?;
    if !VERSIONS.contains(&file.api_version.as_str()) || file.kind != "AuthenticationConfiguration" {
        return Err(format!(
            "{} {} is not an AuthenticationConfiguration of {}",
            file.api_version, file.kind, VERSIONS[0]
        ));
    }
    for (index, jwt) in file.jwt.iter().enumerate() {
        let is_duplicate = file.jwt.iter().take(index).any(|other| other.issuer.url == jwt.issuer.url);
        let result = if is_duplicate { Err("url: Duplicate value".to_owned()) } else { jwt.issuer.validate() };
        result.map_err(|cause| format!("jwt[{index}].issuer.{cause}"))?;
    }
    Ok(file.jwt)
}

impl Issuer {
    fn validate(&self) -> Result<(), String> {
        for (name, url) in [("url", &self.url), ("discoveryURL", &self.discovery_url)] {
            let is_unset = name == "discoveryURL" && url.is_empty();
            let parsed = url.parse::<http::Uri>().ok().filter(|uri| uri.host().is_some());
            if !is_unset && parsed.is_none_or(|uri| uri.scheme_str() != Some("https") || uri.query().is_some()) {
                return Err(format!("{name}: Invalid value: {url:?}: URL scheme must be https"));
            }
        }
        if self.audiences.is_empty() || self.audiences.iter().any(String::is_empty) {
            return Err("audiences: Required value: at least one jwt[].issuer.audiences is required".to_owned());
        }
        let policy = self.audience_match_policy.as_str();
        if !matches!((policy, self.audiences.len()), ("MatchAny", _) | ("", 1)) {
            return Err(format!(
                "audienceMatchPolicy: Invalid value: {policy:?}: audienceMatchPolicy must be MatchAny for multiple \
                 audiences"
            ));
        }
        Ok(())
    }
}
