//! The errors with which the proxy itself responds to clients.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    BadRequest(&'static str),
    #[error("no Ingress matches this host name and path")]
    NotFound,
    #[error("no HTTPRoute or Ingress matches this request")]
    NoRoute,
    #[error("the matching rule of an HTTPRoute cannot be served: {0}")]
    InvalidRule(String),
    #[error("the application did not respond within the timeout of its HTTPRoute")]
    Timeout,
    #[error("this Ingress is not served, because one of its annotations restricts access; see its Events")]
    Restricted,
    #[error("{0}")]
    Offline(std::sync::Arc<str>),
    /// The cluster is private, and the request has no valid credential.
    #[error("{0}")]
    Unauthorized(&'static str),
    /// The cluster is private, and refuses the request's credential.
    #[error("{0}")]
    Forbidden(&'static str),
    #[error("the visitor's access has ended")]
    AccessEnded,
    #[error("this TLS connection was opened for another site")]
    Misdirected,
    #[error("too many connections or requests {0}; try again later")]
    LimitReached(&'static str),
    #[error("the cluster has moved to another replica of the server, or was deleted; try again")]
    Moved,
    #[error("{0}")]
    Unavailable(String),
    #[error("the application did not respond: {0}")]
    BadGateway(String),
}

impl From<transport::owners::Error> for Error {
    fn from(error: transport::owners::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl Error {
    pub(crate) fn into_response(self) -> Response<Full<Bytes>> {
        let status = match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::NotFound | Self::NoRoute => StatusCode::NOT_FOUND,
            Self::InvalidRule(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Restricted | Self::Offline(_) | Self::Forbidden(_) | Self::AccessEnded => StatusCode::FORBIDDEN,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::LimitReached(_) | Self::Moved | Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::BadGateway(_) => StatusCode::BAD_GATEWAY,
        };
        let mut response = text_response(status, format!("{self}\n"));
        response.headers_mut().insert("proxy-status", HeaderValue::from_static(api::ingress::PROXY_STATUS));
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("5"));
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Socialweb-Access"));
        }
        if matches!(self, Self::Unauthorized(_) | Self::Forbidden(_)) {
            crate::access::headers::repel_crawlers(response.headers_mut());
        }
        response
    }
}

/// Builds a plain-text response that closes an HTTP/1 connection.
pub(crate) fn text_response(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
