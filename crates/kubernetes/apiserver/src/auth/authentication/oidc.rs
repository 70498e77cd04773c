//! Authenticates tokens from the OpenID Connect issuers in the authentication configuration file.

mod config;
mod keys;
mod rules;

use crate::options::Options;
use crate::request::ROOT_CLUSTER;
use apimachinery::auth::UserInfo;
use jws::UnverifiedToken;
use keys::{FetchLimits, KeyCache};
use rules::ClaimMapper;
use serde_json::Value;
use std::path::PathBuf;

/// The clock skew allowed for the `nbf` claim, as in kube-apiserver.
const CLOCK_SKEW_SECONDS: i64 = 300;

/// An error in loading the authentication configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read {path}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The configuration is invalid.
    #[error("{path} is not a valid authentication configuration: {why}")]
    Configuration {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
}

/// The configured issuers.
#[derive(Debug, Default)]
pub(crate) struct Issuers(Vec<Issuer>);

#[derive(Debug)]
struct Issuer {
    url: String,
    audiences: Vec<String>,
    /// The hosted clusters that accept this issuer's tokens, or `*` for all. Defaults to the operator's cluster `root`.
    clusters: Vec<String>,
    claim_mapper: ClaimMapper,
    keys: KeyCache,
}

impl Issuers {
    /// Loads [`Options::authentication_config`], if it is set.
    pub(crate) fn open(options: &Options) -> Result<Self, Error> {
        let Some(path) = &options.authentication_config else { return Ok(Self::default()) };
        let text = std::fs::read_to_string(path).map_err(|source| Error::File { path: path.clone(), source })?;
        let limits = FetchLimits {
            lifetime: options.issuer_keys_lifetime,
            min_interval: options.issuer_keys_pause,
            timeout: options.issuer_keys_timeout,
            max_bytes: options.max_issuer_document_bytes,
        };
        Self::parse(&text, limits).map_err(|error| Error::Configuration { path: path.clone(), why: error })
    }

    fn parse(text: &str, limits: FetchLimits) -> Result<Self, String> {
        let issuers = config::parse(text)?.into_iter().enumerate().map(|(index, jwt)| {
            let claim_mapper = ClaimMapper::compile(&jwt).map_err(|error| format!("jwt[{index}].{error}"))?;
            let clusters = if jwt.clusters.is_empty() { vec![ROOT_CLUSTER.to_owned()] } else { jwt.clusters };
            Ok(Issuer {
                url: jwt.issuer.url.clone(),
                audiences: jwt.issuer.audiences.clone(),
                clusters,
                claim_mapper,
                keys: KeyCache::new(jwt.issuer, limits),
            })
        });
        issuers.collect::<Result<_, String>>().map(Self)
    }

    pub(crate) fn contains(&self, url: &str) -> bool {
        self.0.iter().any(|issuer| issuer.url == url)
    }

    /// Authenticates a token that is presented to `cluster`. `now` is in Unix seconds.
    pub(crate) async fn authenticate(&self, cluster: &str, token: &str, now: i64) -> Option<UserInfo> {
        if self.0.is_empty() {
            return None;
        }
        let token = UnverifiedToken::parse(token)?;
        let issuer = self.0.iter().find(|issuer| issuer.url == token.issuer())?;
        if !issuer.clusters.iter().any(|name| name == "*" || name == cluster) {
            return None;
        }
        let keys = issuer.keys.for_token(&token).await;
        let verified_claims = token.verify(&keys).ok_or_else(|| "the token is not signed by its issuer".to_owned());
        match verified_claims.and_then(|claims| issuer.validate_claims(&claims, now)) {
            Ok(user) => Some(user),
            Err(error) => {
                tracing::debug!(issuer = issuer.url, error, "rejected a bearer token");
                None
            }
        }
    }
}

impl Issuer {
    /// Checks the validity period and audience of signed claims, and maps them to a user.
    fn validate_claims(&self, claims: &Value, now: i64) -> Result<UserInfo, String> {
        let time_claim = |claim: &str| claims[claim].as_f64().map(|seconds| seconds as i64);
        if time_claim("exp").is_none_or(|expires_at| expires_at <= now)
            || time_claim("nbf").is_some_and(|not_before| not_before > now + CLOCK_SKEW_SECONDS)
        {
            return Err("the token is not valid at this time".to_owned());
        }
        let matches_audience = |audience: &Value| self.audiences.iter().any(|configured| *audience == **configured);
        let audience = &claims["aud"];
        if !matches_audience(audience)
            && !audience.as_array().is_some_and(|audiences| audiences.iter().any(matches_audience))
        {
            return Err("the token is for another audience".to_owned());
        }
        self.claim_mapper.map_to_user(claims)
    }
}
