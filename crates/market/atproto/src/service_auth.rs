//! Service tokens: short-lived JWTs, signed with an account's key, for one method of one service.
//!
//! The receiving service resolves the issuer's DID to get its public key, so the two need no shared secret.

use crate::jwt::{self, Header, Unverified};
use crate::{Did, ResolveError, Resolver, Secret, SigningKey};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The claims of a token. Times are seconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The calling account.
    pub iss: Did,
    /// The DID of the service, with an optional `#service` fragment.
    pub aud: String,
    /// The expiry.
    pub exp: i64,
    /// The NSID of the method.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lxm: Option<String>,
    /// The time of issue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iat: Option<i64>,
    /// The start of validity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<i64>,
    /// A unique ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jti: Option<String>,
}

impl Claims {
    /// Returns claims that are valid from now for `lifetime`.
    pub fn new(issuer: Did, audience: &str, method: &str, lifetime: Duration) -> Self {
        let now = jwt::now();
        Self {
            iss: issuer,
            aud: audience.into(),
            exp: add(now, lifetime),
            lxm: Some(method.into()),
            iat: Some(now),
            nbf: None,
            jti: Some(crate::random_token()),
        }
    }

    /// Signs the claims with the issuer's key.
    pub fn sign(&self, key: &SigningKey) -> Secret {
        jwt::sign(key, Header::with_type("JWT"), &serde_json::json!(self))
    }
}

fn add(time: i64, duration: Duration) -> i64 {
    time.saturating_add_unsigned(duration.as_secs())
}

/// A token was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The token is not a service-auth JWT.
    #[error("the token is not a service-auth JWT; get one from com.atproto.server.getServiceAuth")]
    Malformed,
    /// `aud` is not one of these audiences.
    #[error("the token's aud must be {}", .0.join(" or "))]
    WrongAudience(Vec<String>),
    /// `lxm` is missing or is not this method.
    #[error("the token's lxm must be {0}")]
    WrongMethod(String),
    /// `exp` has passed.
    #[error("the token has expired")]
    Expired,
    /// `iat` or `nbf` is in the future.
    #[error("the token is not valid yet; check the issuer's clock")]
    NotYetValid,
    /// The lifetime exceeds this limit.
    #[error("the token's lifetime must be at most {} seconds", .0.as_secs())]
    LifetimeTooLong(Duration),
    /// The issuer's key did not sign the token.
    #[error("the token's signature does not match the issuer's key")]
    BadSignature,
    /// The issuer did not resolve.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
}

/// Configuration of a [`Verifier`].
#[derive(Clone, Debug)]
pub struct VerifierOptions {
    /// The accepted values of `aud`, compared exactly.
    pub audiences: Vec<String>,
    /// The longest accepted time from `iat` to `exp`.
    pub max_lifetime: Duration,
    /// The tolerance for `exp` and for the lifetime.
    pub expiry_leeway: Duration,
    /// The tolerance for `iat` and `nbf`.
    pub issue_leeway: Duration,
}

impl VerifierOptions {
    /// Accepts lifetimes up to 5 minutes, with a leeway of 5 seconds for `exp` and 30 for `iat` and `nbf`.
    pub fn new(audiences: Vec<String>) -> Self {
        Self {
            audiences,
            max_lifetime: Duration::from_secs(300),
            expiry_leeway: Duration::from_secs(5),
            issue_leeway: Duration::from_secs(30),
        }
    }

    fn check(&self, claims: &Claims, method: &str, now: i64) -> Result<(), Error> {
        if !self.audiences.contains(&claims.aud) {
            Err(Error::WrongAudience(self.audiences.clone()))
        } else if claims.lxm.as_deref() != Some(method) {
            Err(Error::WrongMethod(method.into()))
        } else if add(claims.exp, self.expiry_leeway) < now {
            Err(Error::Expired)
        } else if claims.iat.max(claims.nbf).is_some_and(|start| start > add(now, self.issue_leeway)) {
            Err(Error::NotYetValid)
        } else if claims.exp > add(claims.iat.unwrap_or(now), self.max_lifetime.saturating_add(self.expiry_leeway)) {
            Err(Error::LifetimeTooLong(self.max_lifetime))
        } else {
            Ok(())
        }
    }
}

/// Verifies tokens. It does not track `jti`, so a token can be reused until it expires.
#[derive(Clone, Debug)]
pub struct Verifier {
    resolver: Resolver,
    options: VerifierOptions,
}

impl Verifier {
    /// Creates a verifier.
    pub fn new(resolver: Resolver, options: VerifierOptions) -> Self {
        Self { resolver, options }
    }

    /// Verifies a token for the method with the NSID `method`. The claims are checked before the issuer is resolved.
    pub async fn verify(&self, token: &str, method: &str) -> Result<Claims, Error> {
        let token = Unverified::<Claims>::parse(token).ok_or(Error::Malformed)?;
        // Access tokens, refresh tokens and DPoP proofs have other types.
        if token.header.typ.as_ref().is_some_and(|typ| !typ.eq_ignore_ascii_case("JWT")) {
            return Err(Error::Malformed);
        }
        self.options.check(&token.claims, method, jwt::now())?;
        if !self.resolver.verify_signature(&token.claims.iss, |key| token.is_signed_by(key)).await? {
            return Err(Error::BadSignature);
        }
        Ok(token.claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_checked_at_their_limits() {
        let options = VerifierOptions::new(vec!["did:web:a.test".into()]);
        let base = Claims::new("did:web:b.test".parse().unwrap(), "did:web:a.test", "a.b.c", Duration::ZERO);
        let valid_during = |iat, exp| Claims { iat, exp, ..base.clone() };
        let too_long = Err(Error::LifetimeTooLong(options.max_lifetime));
        for (claims, expected) in [
            (valid_during(Some(900), 995), Ok(())),
            (valid_during(Some(900), 994), Err(Error::Expired)),
            (valid_during(Some(1030), 1330), Ok(())),
            (valid_during(Some(1031), 1100), Err(Error::NotYetValid)),
            (Claims { nbf: Some(1031), ..valid_during(None, 1100) }, Err(Error::NotYetValid)),
            (valid_during(Some(0), 1001), too_long.clone()),
            (valid_during(None, i64::MAX), too_long),
            (Claims { lxm: None, ..base.clone() }, Err(Error::WrongMethod("a.b.c".into()))),
            (
                Claims { aud: "did:web:a.test#other".into(), ..base.clone() },
                Err(Error::WrongAudience(options.audiences.clone())),
            ),
        ] {
            assert_eq!(options.check(&claims, "a.b.c", 1000), expected, "{claims:?}");
        }
    }
}
