//! Indents JSON responses, for the parameter `pretty`.
//!
//! The indented text can be many times larger, so it is produced only as fast as the client reads it.

use crate::request::media_type;
use bytes::{Buf as _, Bytes};
use controller_runtime::{Body, BoxError};
use futures_util::stream;
use http::{Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

/// The size at which a frame of the output ends.
const FRAME_BYTES: usize = 16 << 10;
/// Deeper levels are not indented further.
const MAX_INDENTED_LEVELS: usize = 64;

/// Indents the body if it is uncompressed JSON. Indenting it again changes nothing.
pub(crate) fn indent(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    if media_type(headers) != "application/json" || headers.contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    headers.remove(header::CONTENT_LENGTH);
    response.map(indented_body)
}

fn indented_body(body: Body) -> Body {
    let state = (Indenter::default(), Bytes::new(), body);
    let frames = stream::try_unfold(state, |(mut indenter, mut input, mut body)| async move {
        let mut output = Vec::new();
        while output.is_empty() {
            if input.is_empty() {
                let Some(frame) = body.frame().await.transpose()? else { return Ok::<_, BoxError>(None) };
                input = frame.into_data().unwrap_or_default();
            }
            while !input.is_empty() && output.len() < FRAME_BYTES {
                indenter.push(input.get_u8(), &mut output);
            }
        }
        Ok(Some((Frame::data(Bytes::from(output)), (indenter, input, body))))
    });
    Body::new(StreamBody::new(frames))
}

/// The position in a JSON text.
#[derive(Default)]
struct Indenter {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// Whether the last token has opened an object or an array. An empty one stays on its line.
    follows_opening: bool,
}

impl Indenter {
    fn push(&mut self, byte: u8, output: &mut Vec<u8>) {
        if self.is_in_string {
            self.is_in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            output.push(byte);
            return;
        }
        if byte.is_ascii_whitespace() {
            return;
        }
        let follows_opening = std::mem::take(&mut self.follows_opening);
        if matches!(byte, b'}' | b']') {
            self.depth = self.depth.saturating_sub(1);
            if !follows_opening {
                self.begin_line(output);
            }
        } else if follows_opening {
            self.begin_line(output);
        }
        output.push(byte);
        match byte {
            b'{' | b'[' => {
                self.depth += 1;
                self.follows_opening = true;
            }
            b',' => self.begin_line(output),
            b':' => output.push(b' '),
            b'"' => self.is_in_string = true,
            _ => {}
        }
    }

    fn begin_line(&self, output: &mut Vec<u8>) {
        output.push(b'\n');
        output.resize(output.len() + 2 * self.depth.min(MAX_INDENTED_LEVELS), b' ');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Indents a text that arrives in frames of one byte.
    async fn indent_text(text: &str) -> String {
        let frames: Vec<Result<_, BoxError>> =
            text.bytes().map(|byte| Ok(Frame::data(Bytes::from(vec![byte])))).collect();
        let body = indented_body(Body::new(StreamBody::new(stream::iter(frames))));
        String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn strings_and_empty_containers_stay_as_they_are() {
        let compact = r#"{"a":[1,{},[]],"b":{"c":"{é, \"x\": \\"}}"#;
        let expected = r#"{
  "a": [
    1,
    {},
    []
  ],
  "b": {
    "c": "{é, \"x\": \\"
  }
}"#;
        assert_eq!(indent_text(compact).await, expected);
        assert_eq!(indent_text(expected).await, expected);
    }

    #[tokio::test]
    async fn the_indentation_has_a_limit() {
        let indented = indent_text(&format!("{}1{}", "[".repeat(200), "]".repeat(200))).await;
        assert_eq!(indented.lines().map(str::len).max(), Some(2 * MAX_INDENTED_LEVELS + 1));
    }
}
