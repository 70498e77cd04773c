//! Users whom others vouch for: tokens of the OpenID Connect issuers that a configuration file names.

mod config;
mod jws;
mod keys;
mod rules;

use crate::options::Options;
use crate::request::ROOT_CLUSTER;
use apimachinery::auth::UserInfo;
use jws::Unverified;
use keys::{Bounds, Keys};
use rules::Rules;
use serde_json::Value;
use std::path::PathBuf;

/// How much earlier than it says a token is good: clocks differ. As upstream.
const EARLY_SECONDS: i64 = 300;

/// Why there are no issuers.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read {path}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is no configuration.
    #[error("{path} is no authentication configuration: {why}")]
    Configuration {
        /// Which.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

/// Every issuer whose tokens are looked at.
#[derive(Debug, Default)]
pub(crate) struct Issuers(Vec<Issuer>);

#[derive(Debug)]
struct Issuer {
    url: String,
    audiences: Vec<String>,
    clusters: Vec<String>,
    rules: Rules,
    keys: Keys,
}

impl Issuers {
    /// Reads the options' file, if there is one.
    pub(crate) fn open(options: &Options) -> Result<Self, Error> {
        let Some(path) = &options.authentication_config else { return Ok(Self::default()) };
        let text = std::fs::read_to_string(path).map_err(|source| Error::File { path: path.clone(), source })?;
        let bounds = Bounds {
            lifetime: options.issuer_keys_lifetime,
            pause: options.issuer_keys_pause,
            timeout: options.issuer_keys_timeout,
            max_bytes: options.max_issuer_document_bytes,
        };
        Self::parse(&text, bounds).map_err(|why| Error::Configuration { path: path.clone(), why })
    }

    fn parse(text: &str, bounds: Bounds) -> Result<Self, String> {
        let issuers = config::parse(text)?.into_iter().enumerate().map(|(index, jwt)| {
            let rules = Rules::compile(&jwt).map_err(|why| format!("jwt[{index}].{why}"))?;
            let clusters = if jwt.clusters.is_empty() { vec![ROOT_CLUSTER.to_owned()] } else { jwt.clusters };
            Ok(Issuer {
                url: jwt.issuer.url.clone(),
                audiences: jwt.issuer.audiences.clone(),
                clusters,
                rules,
                keys: Keys::new(jwt.issuer, bounds),
            })
        });
        issuers.collect::<Result<_, String>>().map(Self)
    }

    /// Whom a token makes in a cluster at `now`, seconds since the epoch.
    pub(crate) async fn user(&self, cluster: &str, token: &str, now: i64) -> Option<UserInfo> {
        if self.0.is_empty() {
            return None;
        }
        let token = Unverified::parse(token)?;
        let issuer = self.0.iter().find(|issuer| issuer.url == token.issuer())?;
        if !issuer.clusters.iter().any(|name| name == "*" || name == cluster) {
            return None;
        }
        let keys = issuer.keys.for_token(&token).await;
        let accepted = token.verify(&keys).ok_or_else(|| "it is not signed by its issuer".to_owned());
        match accepted.and_then(|claims| issuer.accept(&claims, now)) {
            Ok(user) => Some(user),
            Err(why) => {
                tracing::debug!(issuer = issuer.url, why, "a bearer token was refused");
                None
            }
        }
    }
}

impl Issuer {
    /// The user of claims that are this issuer's.
    fn accept(&self, claims: &Value, now: i64) -> Result<UserInfo, String> {
        let time = |claim: &str| claims[claim].as_f64().map(|seconds| seconds as i64);
        if time("exp").is_none_or(|end| end <= now) || time("nbf").is_some_and(|start| start > now + EARLY_SECONDS) {
            return Err("it is not valid at this time".to_owned());
        }
        let meant = |audience: &Value| self.audiences.iter().any(|known| *audience == **known);
        let audience = &claims["aud"];
        if !meant(audience) && !audience.as_array().is_some_and(|all| all.iter().any(meant)) {
            return Err("it is for another audience".to_owned());
        }
        self.rules.user(claims)
    }
}
