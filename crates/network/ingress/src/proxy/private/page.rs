//! Renders the page that posts codes to the other host names of a cluster, and then opens the requested path.

use super::{INVALID_URL, OwnResponse};
use crate::error::{Error, text_response};
use api::access::tickets;
use http::{HeaderValue, StatusCode, header};
use visitor_page::escape;

const SCRIPT: &str = include_str!("page.ts");

/// A request of the page.
pub(super) struct Post {
    /// Has no query, because it also appears in the content security policy.
    pub(super) url: String,
    pub(super) query: String,
}

/// A browser without scripts opens `path` at once.
pub(super) fn render(path: &str, posts: &[Post]) -> Result<OwnResponse, Error> {
    let nonce = tickets::random_token();
    let path = escape(path);
    let mut forms = String::new();
    let mut policy = format!(
        "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         script-src 'nonce-{nonce}'; connect-src"
    );
    for Post { url, query } in posts {
        forms.push_str(&format!("<form action=\"{}?{}\"></form>\n", escape(url), escape(query)));
        policy.push(' ');
        policy.push_str(url);
    }
    let html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<title>Signing in</title>\n\
         <noscript><meta http-equiv=\"refresh\" content=\"0; url={path}\"></noscript>\n\
         <a href=\"{path}\">Continue</a>\n{forms}<script type=\"module\" nonce=\"{nonce}\">{SCRIPT}</script>\n"
    );
    let mut response = text_response(StatusCode::OK, html);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::try_from(policy).map_err(|_| INVALID_URL)?);
    Ok(response)
}
