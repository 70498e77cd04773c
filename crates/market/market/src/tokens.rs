//! Issues and verifies workload tokens. The winning bid names their issuer and the template of their subject.

use crate::{ErrorKind, Network, Result, secrets};
use atproto::jwt::{self, Header, Unverified};
use atproto::keys::Jwk;
use atproto::{Curve, PublicKey, Secret, SigningKey};
use market_protocol::requester::Contract;
use serde::Deserialize;
use serde_json::{Value, json};
use vault::Vault;

/// The path at which a bidder serves [`TokenIssuer::keys`].
pub const TOKEN_KEYS_PATH: &str = "/v1/identity/oidc/.well-known/keys";
const LIFETIME_SECS: i64 = 300;
const CLOCK_LEEWAY_SECS: i64 = 30;
const MAX_KEYS: usize = 16;

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    /// The subject, for issuers whose `sub` is opaque.
    wid_sub: Option<String>,
    /// A string or a list of strings.
    aud: Value,
    exp: i64,
    nbf: Option<i64>,
}

impl Claims {
    fn subject(&self) -> &str {
        self.wid_sub.as_ref().unwrap_or(&self.sub)
    }
}

/// Signs workload tokens with ES256.
#[derive(Clone, Debug)]
pub struct TokenIssuer {
    key: SigningKey,
}

impl TokenIssuer {
    /// Loads the key from the vault, or generates it.
    pub async fn open(vault: &dyn Vault) -> Result<Self> {
        let path = format!("{}workload-token-key", secrets::VAULT_PREFIX);
        Ok(Self { key: secrets::load_key(vault, &path, Curve::P256).await? })
    }

    /// Returns a token that is valid for five minutes.
    pub fn sign(&self, issuer: &str, subject: &str, audience: &str) -> Secret {
        let now = jwt::now();
        let key_id = self.key.public_key().thumbprint();
        let claims = json!({
            "iss": issuer,
            "sub": subject,
            "wid_sub": subject,
            "aud": audience,
            "iat": now,
            "exp": now + LIFETIME_SECS,
        });
        jwt::sign(&self.key, Header { kid: Some(key_id), ..Header::with_type("JWT") }, &claims)
    }

    /// Verifies one of this issuer's tokens, and returns its subject.
    pub fn verify(&self, token: &str, audience: &str) -> Result<String> {
        let token = parse(token, audience, jwt::now())?;
        check_signature(&token, [self.key.public_key()])?;
        Ok(token.claims.subject().into())
    }

    /// Returns the JSON Web Key Set.
    pub fn keys(&self) -> Value {
        let key = self.key.public_key();
        let mut jwk = json!(key.to_jwk());
        jwk["kid"] = key.thumbprint().into();
        jwk["alg"] = "ES256".into();
        jwk["use"] = "sig".into();
        json!({"keys": [jwk]})
    }
}

impl Network {
    /// Checks that the winner of `contract` issued the token to that contract's guest. An invalid token is `Forbidden`.
    pub async fn verify_workload_token(&self, token: &str, contract: &Contract, audience: &str) -> Result<()> {
        let token = parse(token, audience, jwt::now())?;
        let winner = contract.winner.as_ref().ok_or_else(|| rejected("is for a contract without a winner"))?;
        let identity = winner.bid.identity.as_ref().filter(|identity| identity.issuer_uri == token.claims.iss);
        let identity = identity.ok_or_else(|| rejected("is from another issuer"))?;
        if token.claims.subject() != identity.subject_for(&winner.accept.uri.repo, &contract.spec.vm.role) {
            return Err(rejected("belongs to another VM"));
        }
        let keys = self.issuer_keys(winner.bid.bidder(), &identity.issuer_uri).await?;
        check_signature(&token, keys.iter().filter_map(|jwk| Jwk::deserialize(jwk).ok()?.public_key().ok()))
    }
}

/// Parses a token, and checks its audience and validity period.
fn parse<'a>(token: &'a str, audience: &str, now: i64) -> Result<Unverified<'a, Claims>> {
    let token = Unverified::<Claims>::parse(token).ok_or_else(|| rejected("is malformed"))?;
    let Claims { aud, exp, nbf, .. } = &token.claims;
    if aud != audience && !aud.as_array().is_some_and(|audiences| audiences.contains(&audience.into())) {
        Err(rejected("is for another audience"))
    } else if *exp < now - CLOCK_LEEWAY_SECS || nbf.is_some_and(|start| start > now + CLOCK_LEEWAY_SECS) {
        Err(rejected("has expired or is not valid yet"))
    } else {
        Ok(token)
    }
}

fn check_signature(token: &Unverified<'_, Claims>, keys: impl IntoIterator<Item = PublicKey>) -> Result<()> {
    let is_signed = keys.into_iter().take(MAX_KEYS).any(|key| token.is_signed_by(&key));
    if is_signed { Ok(()) } else { Err(rejected("has no valid ES256 signature of its issuer")) }
}

fn rejected(reason: &str) -> crate::Error {
    ErrorKind::Forbidden.error(format!("the workload token {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_needs_the_right_key_audience_and_time() {
        let [issuer, other] = [(); 2].map(|()| TokenIssuer { key: SigningKey::generate(Curve::P256) });
        let token = issuer.sign("https://issuer.test", "vm-1", "secrets");
        let token = token.expose();
        assert_eq!(issuer.verify(token, "secrets").unwrap(), "vm-1");
        assert_eq!(issuer.verify(token, "events"), Err(rejected("is for another audience")));
        assert_eq!(other.verify(token, "secrets"), Err(rejected("has no valid ES256 signature of its issuer")));
        let later = jwt::now() + LIFETIME_SECS + CLOCK_LEEWAY_SECS + 1;
        assert_eq!(parse(token, "secrets", later).err(), Some(rejected("has expired or is not valid yet")));
    }

    #[test]
    fn wid_sub_takes_precedence_and_the_audience_may_be_a_list() {
        let issuer = TokenIssuer { key: SigningKey::generate(Curve::P256) };
        let claims = json!({"iss": "", "sub": "opaque", "wid_sub": "vm-1", "aud": ["secrets"], "exp": jwt::now() + 60});
        let token = jwt::sign(&issuer.key, Header::default(), &claims);
        assert_eq!(issuer.verify(token.expose(), "secrets").unwrap(), "vm-1");
    }
}
