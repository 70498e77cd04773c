//! Sends the requests of `instant-acme`. They honour `HTTPS_PROXY` and `NO_PROXY`.

use crate::{BoxError, Error};
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use rustls::RootCertStore;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The addresses of a host share this time, so one that drops packets does not use up a request's.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct Https(reqwest::Client);

impl Https {
    pub(crate) fn new(roots: RootCertStore) -> Result<Self, Error> {
        let builder = transport::http_client::builder_with_redirects_and_proxy(transport::tls::client(roots));
        // An order has long pauses, in which the authority may close an idle connection.
        let builder = builder.https_only(true).connect_timeout(CONNECT_TIMEOUT).pool_max_idle_per_host(0);
        builder.build().map(Self).map_err(|error| Error::Authority(error.into()))
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, BoxError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let (head, body) = Response::from(self.0.execute(request.try_into()?).await?).into_parts();
        let response = Response::from_parts(head, Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes());
        // The errors of `instant-acme` lack the response's headers.
        match rate_limit(&response, SystemTime::now()) {
            Some(error) => Err(error.into()),
            None => Ok(response),
        }
    }
}

/// Returns [`Error::RateLimited`] if the response asks the client to wait.
fn rate_limit(response: &Response<Bytes>, now: SystemTime) -> Option<Error> {
    let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = header.and_then(|text| match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()),
    });
    let status = response.status();
    let is_overloaded = status == StatusCode::SERVICE_UNAVAILABLE && retry_after.is_some();
    (status == StatusCode::TOO_MANY_REQUESTS || is_overloaded).then(|| {
        let detail = serde_json::from_slice::<Problem>(response.body()).ok().and_then(|problem| problem.detail);
        Error::RateLimited { detail: detail.unwrap_or_else(|| status.to_string()), retry_after }
    })
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, client.send(request)).await;
            let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
            Ok(response.map_err(instant_acme::Error::Other)?.map(Full::new).into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error that the caller of an order gets for such a response.
    fn error(status: u16, retry_after: Option<&str>, body: &'static str) -> Option<(String, Option<u64>)> {
        let mut response = Response::builder().status(status);
        if let Some(value) = retry_after {
            response = response.header(RETRY_AFTER, value);
        }
        let error = rate_limit(&response.body(Bytes::from(body)).unwrap(), SystemTime::UNIX_EPOCH)?;
        match Error::from(instant_acme::Error::Other(error.into())) {
            Error::RateLimited { detail, retry_after } => Some((detail, retry_after.map(|delay| delay.as_secs()))),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reports_rate_limits_with_their_delay() {
        let problem = r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}"#;
        assert_eq!(error(429, Some("120"), problem), Some(("too many orders".into(), Some(120))));
        assert_eq!(error(429, Some("soon"), problem), Some(("too many orders".into(), None)));
        let date = Some("Thu, 01 Jan 1970 01:00:00 GMT");
        assert_eq!(error(503, date, "<html>"), Some(("503 Service Unavailable".into(), Some(3600))));
        assert_eq!(error(503, None, ""), None);
        assert_eq!(error(200, Some("3"), "{}"), None);
    }
}
