//! An ACME client (RFC 8555) that obtains certificates with the HTTP-01 or the DNS-01 challenge.
//!
//! The crate stores nothing. The caller keeps the [`AccountKey`] and the [`Certificate`], answers the challenge through
//! a [`Responder`] or a [`DnsProvider`], and orders again at [`Validity::renewal_time`] or when
//! [`Client::suggested_renewal_time`] has passed.

mod certificate;
mod dns;
mod https;

pub use certificate::{Certificate, Validity};
pub use dns::DnsProvider;

use dns::{Change, TxtRecord};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivatePkcs8KeyDer;
use std::io;
use std::time::{Duration, SystemTime};
use tokio::sync::Mutex;

/// The directory of Let's Encrypt's production service.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The path below which the authority requests a challenge's token, over HTTP on port 80.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The time that the authority has to validate a challenge, and again to issue the certificate.
const POLL_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit of a whole order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_TOKEN_BYTES: usize = 255;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The reason that no certificate was obtained.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The authority is unreachable, refused a request, or sent an invalid response.
    #[error("the request to the certificate authority failed")]
    Authority(#[source] BoxError),
    /// The authority could not verify control of the name, for this reason.
    #[error("the certificate authority could not validate the name: {0}")]
    Validation(String),
    /// The [`Responder`] failed.
    #[error("cannot publish the challenge")]
    Responder(#[source] io::Error),
    /// A key or certificate cannot be created or parsed.
    #[error("invalid key or certificate")]
    Invalid(#[source] BoxError),
    /// The [`DnsProvider`] failed, or its settings are invalid.
    #[error("cannot change the DNS record of the challenge")]
    Dns(#[source] BoxError),
    /// The authority limits the rate of requests, or is overloaded.
    #[error("the certificate authority asks to wait: {detail}")]
    RateLimited {
        /// The authority's explanation.
        detail: String,
        /// The delay in its `Retry-After` header.
        retry_after: Option<Duration>,
    },
    /// The request for the certificate failed after the validation, so the authority may have issued one.
    #[error("the certificate authority validated the name, but delivered no certificate")]
    Issuance(#[source] BoxError),
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Other(error) => error.downcast::<Self>().map_or_else(Self::Authority, |error| *error),
            error => Self::Authority(error.into()),
        }
    }
}

impl Error {
    fn invalid(error: impl Into<BoxError>) -> Self {
        Self::Invalid(error.into())
    }
}

/// Serves the responses to HTTP-01 challenges.
pub trait Responder: Sync {
    /// Serves `response` at [`CHALLENGE_PATH`] followed by `token`. The token has only letters, digits, `-` and `_`.
    ///
    /// # Errors
    /// An error ends the order.
    fn publish(&self, token: &str, response: &str) -> io::Result<()>;

    /// Stops serving a token. The client calls this when an order ends, also if it fails or is cancelled.
    fn withdraw(&self, token: &str);
}

/// The private key that identifies an account.
pub struct AccountKey(PrivatePkcs8KeyDer<'static>);

impl AccountKey {
    /// Generates a P-256 key.
    pub fn generate() -> Result<Self, Error> {
        let (_, der) = Key::generate_pkcs8().map_err(Error::invalid)?;
        Ok(Self(der))
    }

    /// Wraps the result of [`Self::as_der`]. An order fails if the bytes are not a key.
    pub fn from_der(der: Vec<u8>) -> Self {
        Self(der.into())
    }

    /// Returns the key in PKCS #8 format, which the caller must keep secret.
    pub fn as_der(&self) -> &[u8] {
        self.0.secret_pkcs8_der()
    }
}

/// A client for one account at one certificate authority.
pub struct Client {
    directory: String,
    key: AccountKey,
    roots: RootCertStore,
    contact: Option<String>,
    /// The registered account. The lock keeps concurrent orders from registering the key twice.
    account: Mutex<Option<Account>>,
}

impl Client {
    /// Creates a client for the directory at this `https://` URL, which the host's or Mozilla's roots must certify.
    pub fn new(directory: impl Into<String>, key: AccountKey) -> Self {
        let roots = transport::roots::public();
        Self { directory: directory.into(), key, roots, contact: None, account: Mutex::default() }
    }

    /// Sets the contact address of the account. An authority need not use it.
    pub fn with_contact(self, email: &str) -> Self {
        Self { contact: Some(format!("mailto:{email}")), ..self }
    }

    /// Trusts only the roots in this PEM bundle for connections to the authority.
    ///
    /// # Errors
    /// Fails if the bundle is invalid or empty.
    pub fn with_roots(self, pem: &[u8]) -> Result<Self, Error> {
        let roots = transport::roots::from_pem(pem).map_err(Error::invalid)?;
        if roots.is_empty() {
            return Err(Error::invalid("the CA bundle contains no PEM certificate"));
        }
        Ok(Self { roots, ..self })
    }

    /// Obtains a certificate with a new key for one DNS name, within five minutes. Registers the account if the
    /// authority does not know it, which accepts the authority's terms of service.
    ///
    /// # Errors
    /// See [`Error`]. Authorities limit failed orders, so the caller must wait before it retries.
    pub async fn order(&self, name: &str, responder: &dyn Responder) -> Result<Certificate, Error> {
        let order = async {
            let mut order = self.new_order(name).await?;
            let mut published = PublishedTokens { responder, tokens: Vec::new() };
            start_http_challenges(&mut order, &mut published).await?;
            complete(order, name).await
        };
        self.limit_time(ORDER_TIMEOUT, order).await
    }

    /// Like [`Self::order`], but with the DNS-01 challenge, so that `name` can be a wildcard such as `*.example.com`.
    /// The provider's propagation delay extends the time limit. Dropping the future leaves the TXT record in the zone.
    ///
    /// While the record `_acme-challenge.NAME` exists, a wildcard record of the parent domain applies neither to `NAME`
    /// nor to the names below it (RFC 4592), so they need address records of their own.
    pub async fn order_with_dns(&self, name: &str, provider: &DnsProvider) -> Result<Certificate, Error> {
        let mut records = Vec::new();
        let order = provider.while_serving(name, async {
            let mut order = self.new_order(name).await?;
            start_dns_challenges(&mut order, name, provider, &mut records).await?;
            complete(order, name).await
        });
        let result = self.limit_time(ORDER_TIMEOUT + provider.propagation_delay, order).await;
        for record in &records {
            if let Err(error) = provider.apply(Change::Remove, record).await {
                tracing::warn!(name, %error, "cannot remove the TXT record of a challenge");
            }
        }
        result
    }

    /// Asks the authority from when the first certificate in `pem` should be replaced (RFC 9773). That is how it announces
    /// a revocation. Returns `None` if it offers no renewal information.
    pub async fn suggested_renewal_time(&self, pem: &[u8]) -> Result<Option<SystemTime>, Error> {
        let chain = transport::tls::certificates(pem).map_err(Error::invalid)?;
        let leaf = chain.first().ok_or_else(|| Error::invalid("the text contains no PEM certificate"))?;
        let identifier = CertificateIdentifier::try_from(leaf).map_err(Error::invalid)?;
        match self.account().await?.renewal_info(&identifier).await {
            Ok((information, _)) => Ok(Some(information.suggested_window.start.into())),
            Err(instant_acme::Error::Unsupported(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn limit_time(
        &self,
        limit: Duration,
        order: impl Future<Output = Result<Certificate, Error>>,
    ) -> Result<Certificate, Error> {
        let result = tokio::time::timeout(limit, Box::pin(order)).await;
        let result = result.unwrap_or_else(|elapsed| Err(Error::Authority(elapsed.into())));
        // The authority may have lost the account, or changed its directory. If the lock is held, another order is
        // registering the account already.
        if let (Err(Error::Authority(_)), Ok(mut account)) = (&result, self.account.try_lock()) {
            *account = None;
        }
        result
    }

    async fn new_order(&self, name: &str) -> Result<Order, Error> {
        let account = self.account().await?;
        Ok(account.new_order(&NewOrder::new(&[Identifier::Dns(name.to_owned())])).await?)
    }

    async fn account(&self) -> Result<Account, Error> {
        let mut registered = self.account.lock().await;
        if let Some(account) = &*registered {
            return Ok(account.clone());
        }
        let key = Key::from_pkcs8_der(self.key.0.clone_key()).map_err(Error::invalid)?;
        let (account, _) = Account::builder_with_http(Box::new(https::Https::new(self.roots.clone())?))
            .create_from_key((key, self.key.0.clone_key().into()), self.directory.clone())
            .await?;
        if let Some(contact) = &self.contact {
            account.update_contacts(&[contact.as_str()]).await?;
        }
        Ok(registered.insert(account).clone())
    }
}

/// Waits for the validation of an order, and obtains its certificate.
async fn complete(mut order: Order, name: &str) -> Result<Certificate, Error> {
    let retries = RetryPolicy::new().timeout(POLL_TIMEOUT);
    match order.poll_ready(&retries).await {
        Ok(OrderStatus::Ready) => {}
        result => {
            let reason = challenge_failure(&mut order).await;
            return Err(match (reason, result) {
                (Some(reason), _) => Error::Validation(reason),
                (None, Ok(status)) => Error::Validation(format!("the order is {status:?}")),
                (None, Err(error)) => error.into(),
            });
        }
    }
    let after_validation = |error: instant_acme::Error| match Error::from(error) {
        Error::Authority(source) => Error::Issuance(source),
        error => error,
    };
    let (key, request) = certificate::signing_request(name)?;
    order.finalize_csr(&request).await.map_err(after_validation)?;
    Certificate::new(order.poll_certificate(&retries).await.map_err(after_validation)?, key.serialize_pem())
}

/// Withdraws the tokens of an order when dropped.
struct PublishedTokens<'a> {
    responder: &'a dyn Responder,
    tokens: Vec<String>,
}

impl Drop for PublishedTokens<'_> {
    fn drop(&mut self) {
        self.tokens.iter().for_each(|token| self.responder.withdraw(token));
    }
}

/// Publishes the response to each pending challenge, and asks the authority to validate it.
async fn start_http_challenges(order: &mut Order, published: &mut PublishedTokens<'_>) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let mut challenge = authorization
            .challenge(ChallengeType::Http01)
            .ok_or_else(|| Error::Validation("it offers no HTTP-01 challenge".to_owned()))?;
        let token = challenge.token.clone();
        if !is_valid_token(&token) {
            return Err(Error::Authority("the challenge's token is not base64url".into()));
        }
        published.responder.publish(&token, challenge.key_authorization().as_str()).map_err(Error::Responder)?;
        published.tokens.push(token);
        let result = challenge.set_ready().await;
        if let Err(error) = result {
            return Err(classify_challenge_error(order, error).await);
        }
    }
    Ok(())
}

/// Like [`start_http_challenges`]. The caller must remove `records`, also after an error.
async fn start_dns_challenges(
    order: &mut Order,
    name: &str,
    provider: &DnsProvider,
    records: &mut Vec<TxtRecord>,
) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let mut challenge = authorization
            .challenge(ChallengeType::Dns01)
            .ok_or_else(|| Error::Validation("it offers no DNS-01 challenge".to_owned()))?;
        let record = TxtRecord::new(name, challenge.key_authorization().dns_value());
        let added = provider.apply(Change::Add, &record).await;
        // A provider can fail after it has added the record.
        records.push(record);
        added.map_err(Error::Dns)?;
        tokio::time::sleep(provider.propagation_delay).await;
        let result = challenge.set_ready().await;
        if let Err(error) = result {
            return Err(classify_challenge_error(order, error).await);
        }
    }
    Ok(())
}

/// Tells a failed request from a validation that failed before the authority responded. `instant_acme` returns the same
/// error for both.
async fn classify_challenge_error(order: &mut Order, error: instant_acme::Error) -> Error {
    match challenge_failure(order).await {
        Some(reason) => Error::Validation(reason),
        None => error.into(),
    }
}

/// Returns the authority's explanation of a failed challenge.
async fn challenge_failure(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges.iter().find_map(|challenge| challenge.error.as_ref()?.detail.clone())
}

/// Whether a token is safe as a file name and in a URL.
fn is_valid_token(token: &str) -> bool {
    (1..=MAX_TOKEN_BYTES).contains(&token.len())
        && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_cannot_name_another_file() {
        assert!(is_valid_token("aZ09-_"));
        for token in ["", "..", "a/b", "a b", &"a".repeat(256)] {
            assert!(!is_valid_token(token), "{token}");
        }
    }
}
