//! The page that tells a visitor why a site does not open. The Ingress proxy and the gateway both respond with it.
//!
//! Anyone can read it, so no text may describe a Pod.

use data_encoding::BASE64;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use ring::digest::{SHA256, digest};
use std::sync::LazyLock;

const STYLE: &str = include_str!("page.css");

static CONTENT_SECURITY_POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let hash = BASE64.encode(digest(&SHA256, STYLE.as_bytes()).as_ref());
    let policy = format!("default-src 'none'; base-uri 'none'; form-action 'none'; style-src 'sha256-{hash}'");
    HeaderValue::try_from(policy).expect("base64 is valid in a header")
});

/// The form in which a client gets a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For a browser.
    Html,
    /// One line, and the detail on a second one.
    Text,
}

impl Format {
    /// Chooses the format from the headers of a request.
    pub fn accepted_by(headers: &HeaderMap) -> Self {
        let types = headers.get(header::ACCEPT).and_then(|types| types.to_str().ok());
        if types.is_some_and(|types| types.contains("text/html")) { Self::Html } else { Self::Text }
    }
}

/// A link that takes the next step.
#[derive(Clone, Copy, Debug)]
pub struct Link<'a> {
    /// Its text.
    pub label: &'a str,
    /// An HTTP URL or a path.
    pub url: &'a str,
}

/// The content of a page. All fields are plain text.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// The site's host name, if it is known.
    pub site: Option<&'a str>,
    /// The reason, as a sentence without a full stop.
    pub title: &'a str,
    /// The visitor's next step, in whole sentences.
    pub next_step: &'a str,
    /// Only a browser gets it.
    pub link: Option<Link<'a>>,
    /// The cause, for the site's owner or the author of a client.
    pub detail: Option<&'a str>,
}

impl<'a> Page<'a> {
    /// The visitor has no credential for a private site.
    pub const PRIVATE: Self =
        Self::new("This site is private", "Sign in as a member, or ask the site's owner for a share link.");
    /// The visitor's share link has expired or was revoked.
    pub const LINK_ENDED: Self = Self::new(
        "This share link has ended",
        "The link has expired or was revoked. Ask the site's owner for a new one.",
    );
    /// The visitor has signed in, but has no role in the site's cluster.
    pub const NOT_A_MEMBER: Self =
        Self::new("You are not a member of this private site", "Ask the site's owner to add you, or for a share link.");
    /// A step of the sign-in is too old, or was already taken.
    pub const SIGN_IN_EXPIRED: Self = Self::new("This sign-in has expired", "Open the site again.");
    /// The site cannot be served now.
    pub const UNAVAILABLE: Self =
        Self::new("This site is unavailable", "Try again later. If that fails too, tell the site's owner.");

    /// Creates a page without a site, a link or a detail.
    pub const fn new(title: &'a str, next_step: &'a str) -> Self {
        Self { site: None, title, next_step, link: None, detail: None }
    }

    /// Returns the response, which must not be cached.
    pub fn respond(&self, status: StatusCode, format: Format) -> Response<String> {
        let (content_type, body) = match format {
            Format::Html => ("text/html; charset=utf-8", self.to_html()),
            Format::Text => ("text/plain; charset=utf-8", self.to_text()),
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if format == Format::Html {
            headers.insert(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY.clone());
            // The URL can have the token of a share link.
            headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
        }
        response
    }

    fn heading(&self) -> String {
        match self.site {
            Some(site) => format!("{site}: {}", self.title),
            None => self.title.to_owned(),
        }
    }

    fn to_text(self) -> String {
        let detail = self.detail.map(|detail| format!("{detail}\n")).unwrap_or_default();
        format!("{}. {}\n{detail}", self.heading(), self.next_step)
    }

    fn to_html(self) -> String {
        let mut content = String::new();
        if let Some(site) = self.site {
            content.push_str(&format!("<p class=\"site\">{}</p>\n", escape(site)));
        }
        content.push_str(&format!("<h1>{}</h1>\n<p>{}</p>\n", escape(self.title), escape(self.next_step)));
        if let Some(Link { label, url }) = self.link {
            content.push_str(&format!("<p><a href=\"{}\">{}</a></p>\n", escape(url), escape(label)));
        }
        if let Some(detail) = self.detail {
            content.push_str(&format!("<p class=\"detail\">Cause: {}</p>\n", escape(detail)));
        }
        let title = escape(&self.heading());
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title}</title>\n<style>{STYLE}</style>\n<main>\n{content}</main>\n</html>\n"
        )
    }
}

/// Escapes the content of an element, or the value of an attribute in double quotes.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_stays_text() {
        let markup = "\"><b>&";
        let link = Some(Link { label: markup, url: markup });
        let page = Page { site: Some(markup), link, detail: Some(markup), ..Page::new(markup, markup) };
        let html = page.respond(StatusCode::FORBIDDEN, Format::Html).into_body();
        assert!(!html.contains("<b>"), "{html}");
        assert_eq!(html.matches("&quot;&gt;&lt;b&gt;&amp;").count(), 8, "{html}");
    }

    #[test]
    fn a_client_that_does_not_ask_for_html_gets_text() {
        let format =
            |types| Format::accepted_by(&HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(types))]));
        assert_eq!(format("text/html,application/xhtml+xml,*/*;q=0.8"), Format::Html);
        let page = Page { site: Some("shop.test"), detail: Some("a cause"), ..Page::SIGN_IN_EXPIRED };
        assert_eq!(
            page.respond(StatusCode::FORBIDDEN, format("*/*")).body(),
            "shop.test: This sign-in has expired. Open the site again.\na cause\n"
        );
    }
}
