//! Tests that the PDS accepts an OAuth token only with a valid DPoP proof (RFC 9449).

use crate::*;
use atproto::jwt::{self, Header};
use atproto::{Curve, SigningKey};
use axum::http::header;

#[tokio::test]
async fn an_access_token_needs_a_fresh_proof_from_its_key() {
    let fixture = Fixture::new().await;
    let session = json!(oauth::signed_in(&fixture).await.1);
    let token = secret(&session["access_token"]);
    assert_error(query(&fixture.pds.with_bearer(token.clone()), "server.getSession", &[]).await, "ExpiredToken");

    let key: SigningKey = serde_json::from_value(session["binding"]["dpop_key"].clone()).unwrap();
    let other_key = SigningKey::generate(Curve::P256);
    let url = fixture.network.pds_url().join("xrpc/com.atproto.server.getSession").unwrap();
    let request =
        atproto::http::Request::get(url.clone()).header(header::AUTHORIZATION, format!("DPoP {}", token.expose()));
    let challenge = http_client().send(request.clone()).await.unwrap();
    // Each case has the signing key, the key in the JWT header, one claim to override, and the expected error.
    for (signer, claimed_key, claim, value, expected) in [
        (&key, &key, "jti", json!("once"), None),
        (&key, &key, "jti", json!("once"), Some("invalid_dpop_proof")),
        (&key, &key, "htm", json!("POST"), Some("invalid_dpop_proof")),
        (&key, &key, "htu", json!(fixture.network.pds_url()), Some("invalid_dpop_proof")),
        (&key, &key, "iat", json!(0), Some("invalid_dpop_proof")),
        (&key, &key, "ath", Value::Null, Some("invalid_dpop_proof")),
        (&key, &key, "nonce", json!("old"), Some("use_dpop_nonce")),
        (&other_key, &key, "htm", json!("GET"), Some("invalid_dpop_proof")),
        (&other_key, &other_key, "htm", json!("GET"), Some("invalid_token")),
    ] {
        let mut claims = json!({
            "jti": atproto::random_token(),
            "htm": "GET",
            "htu": url,
            "iat": jwt::now(),
            "ath": atproto::sha256_base64url(token.expose()),
            "nonce": challenge.header("dpop-nonce"),
        });
        claims[claim] = value;
        let proof = jwt::sign(
            signer,
            Header { jwk: Some(claimed_key.public_key().to_jwk()), ..Header::with_type("dpop+jwt") },
            &claims,
        );
        let response =
            http_client().send(request.clone().header("dpop".parse().unwrap(), proof.expose())).await.unwrap();
        assert_eq!(response.json::<Value>().unwrap()["error"].as_str(), expected, "{claims}");
    }
}
