//! The OpenID Connect issuer of a CI system, on loopback.

use anyhow::Result;
use atproto::jwt::{self, Header};
use atproto::{Curve, SigningKey};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

pub(super) struct Issuer {
    pub(super) url: String,
    key: SigningKey,
}

impl Issuer {
    pub(super) fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let key = SigningKey::generate(Curve::P256);
        // One document serves as the discovery document and as the key set.
        let document = json!({"issuer": url, "jwks_uri": format!("{url}/keys"), "keys": [key.public_key().to_jwk()]});
        let body = document.to_string();
        let respond = move |mut stream: TcpStream| {
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(drop);
            write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        };
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(respond(stream))));
        Ok(Self { url, key })
    }

    /// Returns a signer that has this issuer's URL, but not its key.
    pub(super) fn with_other_key(&self) -> Self {
        Self { url: self.url.clone(), key: SigningKey::generate(Curve::P256) }
    }

    pub(super) fn sign(&self, audience: &str, repository: &str) -> String {
        self.sign_claims(audience, json!({"repository": repository}))
    }

    pub(super) fn sign_claims(&self, audience: &str, mut claims: Value) -> String {
        claims["iss"] = json!(self.url);
        claims["aud"] = json!(audience);
        claims["exp"] = json!(jwt::now() + 300);
        jwt::sign(&self.key, Header::with_type("JWT"), &claims).expose().to_owned()
    }
}
