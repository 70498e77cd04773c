//! The errors with which the proxy itself responds to clients. Anyone can read them, so none describes a Pod.

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use http_body_util::Full;
use visitor_page::{Format, Link, Page};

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
    /// `sign_in_url` is for a member who has once opened a link.
    #[error("the share link has ended")]
    LinkEnded { sign_in_url: Option<String> },
    #[error("the visitor is not a member")]
    NotMember,
    #[error("{0}")]
    SignInExpired(&'static str),
    #[error("the visitor's access has ended")]
    AccessEnded,
    #[error("this TLS connection was opened for another site")]
    Misdirected,
    #[error("too many connections or requests {0}")]
    LimitReached(&'static str),
    #[error("the cluster has moved to another replica of the server, or was deleted")]
    Moved,
    #[error("the cluster could not wake")]
    WakeFailed,
    #[error("the application is not ready")]
    NotReady,
    #[error("{0}")]
    Unavailable(String),
    #[error("the application did not respond: {0}")]
    BadGateway(&'static str),
}

impl From<transport::owners::Error> for Error {
    fn from(error: transport::owners::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The parts of a request on which its error page depends.
pub(crate) struct Recipient {
    authority: Option<Authority>,
    format: Format,
}

impl Recipient {
    pub(crate) fn of(uri: &Uri, headers: &HeaderMap) -> Self {
        Self { authority: crate::proxy::authority_of(uri, headers), format: Format::accepted_by(headers) }
    }
}

impl Error {
    fn status(&self) -> StatusCode {
        match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::NotFound | Self::NoRoute => StatusCode::NOT_FOUND,
            Self::InvalidRule(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Restricted | Self::Offline(_) | Self::Forbidden(_) | Self::AccessEnded => StatusCode::FORBIDDEN,
            Self::LinkEnded { .. } | Self::NotMember | Self::SignInExpired(_) => StatusCode::FORBIDDEN,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::LimitReached(_) | Self::Moved | Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::WakeFailed | Self::NotReady => StatusCode::SERVICE_UNAVAILABLE,
            Self::BadGateway(_) => StatusCode::BAD_GATEWAY,
        }
    }

    fn is_about_access(&self) -> bool {
        matches!(
            self,
            Self::Unauthorized(_)
                | Self::Forbidden(_)
                | Self::LinkEnded { .. }
                | Self::NotMember
                | Self::SignInExpired(_)
        )
    }

    /// `message` is that of this error.
    fn page<'a>(&'a self, message: &'a str) -> Page<'a> {
        let page = match self {
            Self::Offline(notice) => return Page::new("This site is offline", notice),
            Self::NotMember => return Page::NOT_A_MEMBER,
            Self::LinkEnded { sign_in_url } => {
                let link = sign_in_url.as_deref().map(|url| Link { label: "Sign in as a member", url });
                return Page { link, ..Page::LINK_ENDED };
            }
            Self::SignInExpired(_) => {
                Page { link: Some(Link { label: "Open the site", url: "/" }), ..Page::SIGN_IN_EXPIRED }
            }
            Self::Unauthorized(_) | Self::Forbidden(_) | Self::AccessEnded => Page::PRIVATE,
            Self::BadRequest(_) => Page::new("This request is invalid", "Check the address."),
            Self::NotFound | Self::NoRoute => {
                Page::new("There is no page at this address", "Check the address, or tell the site's owner.")
            }
            Self::Misdirected => Page::new("This request has reached another site", "Load the page again."),
            Self::LimitReached(_) => Page::new("This site is busy", "Try again in a moment."),
            Self::WakeFailed => Page { title: "This site failed to start", ..Page::UNAVAILABLE },
            Self::Timeout | Self::BadGateway(_) => Page { title: "This site did not respond", ..Page::UNAVAILABLE },
            Self::InvalidRule(_) | Self::Restricted | Self::Moved | Self::NotReady | Self::Unavailable(_) => {
                Page::UNAVAILABLE
            }
        };
        Page { detail: Some(message), ..page }
    }

    /// Returns a response that closes an HTTP/1 connection.
    pub(crate) fn into_response(self, recipient: &Recipient) -> Response<Full<Bytes>> {
        let status = self.status();
        let message = self.to_string();
        let page = Page { site: recipient.authority.as_ref().map(Authority::host), ..self.page(&message) };
        let mut response = page.respond(status, recipient.format).map(Full::from);
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.insert("proxy-status", HeaderValue::from_static(api::ingress::PROXY_STATUS));
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("5"));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Socialweb-Access"));
        }
        if self.is_about_access() {
            crate::access::headers::repel_crawlers(headers);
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
