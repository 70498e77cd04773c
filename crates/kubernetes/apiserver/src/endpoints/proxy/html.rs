//! Rewrites the links of a proxied HTML page, so that they also lead through the proxy.

use crate::backends::forward::unreachable;
use crate::http_util::respond;
use crate::request::media_type;
use apimachinery::status::ApiError;
use bytes::BytesMut;
use controller_runtime::Body;
use futures_util::{StreamExt as _, stream};
use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer};
use http::{Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

/// Larger pages are passed through unchanged.
const MAX_PAGE_BYTES: usize = 1 << 20;
const URL_ATTRIBUTES: [&[u8]; 9] =
    [b"action", b"background", b"cite", b"data", b"formaction", b"href", b"manifest", b"poster", b"src"];

/// Applies `rewrite_url` to the links of a response, if it is a complete, uncompressed HTML page.
pub(super) async fn rewrite_response(
    response: Response<Body>,
    rewrite_url: impl Fn(&str) -> String,
) -> Result<Response<Body>, ApiError> {
    if media_type(response.headers()) != "text/html"
        || response.headers().contains_key(header::CONTENT_ENCODING)
        || response.status() == StatusCode::PARTIAL_CONTENT
    {
        return Ok(response);
    }
    let (mut parts, mut body) = response.into_parts();
    let mut page = BytesMut::new();
    while let Some(frame) = body.frame().await {
        page.extend_from_slice(&frame.map_err(unreachable)?.into_data().unwrap_or_default());
        if page.len() > MAX_PAGE_BYTES {
            let frames = stream::iter([Ok(Frame::data(page.freeze()))]).chain(BodyStream::new(body));
            return Ok(Response::from_parts(parts, StreamBody::new(frames).boxed_unsync()));
        }
    }
    let rewritten = rewrite_links(&page, rewrite_url);
    if rewritten.len() != page.len() {
        parts.headers.remove(header::CONTENT_LENGTH);
    }
    Ok(Response::from_parts(parts, respond::full_body(rewritten)))
}

/// Rewrites the values of URL attributes, and preserves all other bytes.
fn rewrite_links(page: &[u8], rewrite_url: impl Fn(&str) -> String) -> Vec<u8> {
    let mut is_url_attribute = false;
    let mut url_offsets = CallbackEmitter::new(|event: CallbackEvent<'_>, span: Span<usize>| match event {
        CallbackEvent::AttributeName { name } => {
            is_url_attribute = URL_ATTRIBUTES.contains(&name);
            None
        }
        CallbackEvent::AttributeValue { .. } if is_url_attribute => Some(span.start),
        _ => None,
    });
    // Treats the content of `<script>` and similar elements as text.
    url_offsets.naively_switch_states(true);
    let (mut rewritten, mut copied_up_to) = (Vec::new(), 0);
    let ends_url = |byte: &u8| b"\"'>".contains(byte) || byte.is_ascii_whitespace();
    for offset in Tokenizer::new_with_emitter(page, url_offsets).flatten() {
        // The tokenizer reports the offset of an unquoted value one byte late.
        let previous = offset.saturating_sub(1);
        let offset =
            if page.get(previous).is_some_and(|byte| !ends_url(byte) && *byte != b'=') { previous } else { offset };
        // The source text is used instead of the decoded value, so that character references need no escaping.
        let (Some(before), Some(rest)) = (page.get(copied_up_to..offset), page.get(offset..)) else { continue };
        let Ok(url) = std::str::from_utf8(rest.split(ends_url).next().unwrap_or_default()) else { continue };
        rewritten.extend_from_slice(before);
        rewritten.extend_from_slice(rewrite_url(url).as_bytes());
        copied_up_to = offset + url.len();
    }
    rewritten.extend_from_slice(&page[copied_up_to..]);
    rewritten
}

#[cfg(test)]
mod tests {
    use super::rewrite_links;
    use crate::http_util::headers::rewrite_location;

    #[test]
    fn only_absolute_paths_in_url_attributes_get_the_prefix() {
        for expected in [
            r#"<a href="/prefix/x?a=1&amp;b=2" title="/x">/x</a>"#,
            "<p>\r\n\r\n<IMG SRC='/prefix/a b.png'><form action=/prefix/send>",
            r#"<a href="relative"><a href="https://example.com/x"><a href="">"#,
            r#"<!-- <a href="/x"> --><script>let link = '<a href="/x">';</script>"#,
        ] {
            let page = expected.replace("/prefix", "");
            let rewritten = rewrite_links(page.as_bytes(), |url| rewrite_location(url, "/prefix", "server", "pod"));
            assert_eq!(String::from_utf8_lossy(&rewritten), expected);
        }
    }
}
