//! Password hashing, and the limit on failed sign-ins.

use crate::error::{Error, Result};
use atproto::{Did, Secret};
use axum::http::StatusCode;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const MAX_PASSWORD_BYTES: usize = 256;
const MAX_ATTEMPTS: u32 = 30;
const ATTEMPT_WINDOW: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize)]
pub(super) struct PasswordHash {
    iterations: NonZeroU32,
    salt: String,
    #[serde(with = "serde_bytes")]
    hash: Vec<u8>,
}

impl PasswordHash {
    pub(super) async fn new(password: Secret, iterations: NonZeroU32) -> Result<Self> {
        if !(1..=MAX_PASSWORD_BYTES).contains(&password.expose().len()) {
            return Err(Error::bad_request(
                "InvalidPassword",
                format!("a password must have 1 to {MAX_PASSWORD_BYTES} bytes"),
            ));
        }
        let derive = move || {
            let (salt, mut hash) = (atproto::random_token(), vec![0; 32]);
            pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, salt.as_bytes(), password.expose().as_bytes(), &mut hash);
            Self { iterations, salt, hash }
        };
        runtime::spawn_blocking(derive).await.map_err(Error::internal)
    }

    pub(super) async fn matches(self, password: Secret) -> Result<bool> {
        let Self { iterations, salt, hash } = self;
        let verify = move || {
            pbkdf2::verify(PBKDF2_HMAC_SHA256, iterations, salt.as_bytes(), password.expose().as_bytes(), &hash).is_ok()
        };
        runtime::spawn_blocking(verify).await.map_err(Error::internal)
    }
}

/// Tracks the start of the window and the number of attempts of each account since its last successful sign-in.
#[derive(Default)]
pub(super) struct AttemptLimiter(Mutex<HashMap<Did, (Instant, u32)>>);

impl AttemptLimiter {
    /// Counts an attempt before the password is hashed, so that parallel guesses are limited too.
    pub(super) async fn admit(&self, did: &Did) -> Result<()> {
        let mut accounts = self.0.lock().await;
        accounts.retain(|_, (start, _)| start.elapsed() < ATTEMPT_WINDOW);
        let (_, attempts) = accounts.entry(did.clone()).or_insert((Instant::now(), 0));
        if *attempts >= MAX_ATTEMPTS {
            return Err(Error::new(
                StatusCode::TOO_MANY_REQUESTS,
                "RateLimitExceeded",
                "too many failed sign-ins; try again in five minutes",
            ));
        }
        *attempts += 1;
        Ok(())
    }

    pub(super) async fn reset(&self, did: &Did) {
        self.0.lock().await.remove(did);
    }
}
