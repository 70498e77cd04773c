//! Marks the responses that last as long as their client wants, and ends watches between two events.

use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use http::{HeaderMap, Response, header};
use http_body::Frame;
use runtime::Shutdown;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use transport::drain::Drain;

/// The size of the big-endian length that precedes each protobuf event.
const LENGTH_BYTES: usize = 4;

/// An extension of a response that a draining server does not wait for.
#[derive(Clone, Debug)]
pub(crate) enum LongRunning {
    /// The client can resume it on another connection. With replicas, it also ends when its cluster moves.
    Watch { route_ended: Option<Shutdown> },
    /// It cannot be resumed, like a log or a proxied response.
    Stream,
}

impl LongRunning {
    pub(crate) fn of_verb(verb: &str, route_ended: Option<Shutdown>) -> Self {
        if verb == "watch" { Self::Watch { route_ended } } else { Self::Stream }
    }

    /// Leaves an error unmarked, because its body is not a sequence of events.
    pub(crate) fn mark(self, mut response: Response<Body>) -> Response<Body> {
        if response.status().is_success() {
            response.extensions_mut().insert(self);
        }
        response
    }
}

/// Ends a watch after a complete event, once the server closes or the route ends.
pub(crate) fn end_watch(response: Response<Body>, drain: Drain, route_ended: Option<Shutdown>) -> Response<Body> {
    let framing = Framing::of(response.headers());
    let end = Box::pin(async move { route_ended.unwrap_or_default().unless_triggered(drain.closed()).await });
    response.map(|body| Body::new(WatchBody { body, framing, end }))
}

/// The position in a sequence of events. The frames of a forwarded watch do not follow its events.
enum Framing {
    Lines { is_inside_line: bool },
    LengthPrefixed { length: Vec<u8>, remaining_bytes: usize },
}

impl Framing {
    fn of(headers: &HeaderMap) -> Self {
        let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        if media_type.is_some_and(|media_type| media_type.contains("protobuf")) {
            Self::LengthPrefixed { length: Vec::new(), remaining_bytes: 0 }
        } else {
            Self::Lines { is_inside_line: false }
        }
    }

    fn is_between_events(&self) -> bool {
        match self {
            Self::Lines { is_inside_line } => !is_inside_line,
            Self::LengthPrefixed { length, remaining_bytes } => length.is_empty() && *remaining_bytes == 0,
        }
    }

    fn advance(&mut self, mut data: &[u8]) {
        match self {
            Self::Lines { is_inside_line } => *is_inside_line = data.last().map_or(*is_inside_line, |b| *b != b'\n'),
            Self::LengthPrefixed { length, remaining_bytes } => loop {
                let skipped = data.len().min(*remaining_bytes);
                *remaining_bytes -= skipped;
                let Some((byte, rest)) = data[skipped..].split_first() else { return };
                data = rest;
                length.push(*byte);
                if let Ok(complete) = <[u8; LENGTH_BYTES]>::try_from(length.as_slice()) {
                    *remaining_bytes = u32::from_be_bytes(complete) as usize;
                    length.clear();
                }
            },
        }
    }
}

struct WatchBody {
    body: Body,
    framing: Framing,
    end: Pin<Box<dyn Future<Output = Option<()>> + Send>>,
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.framing.is_between_events() && self.end.as_mut().poll(cx).is_ready() {
            // A completed future must not be polled again.
            self.end = Box::pin(async { None });
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.framing.advance(data);
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{StreamExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};

    #[tokio::test]
    async fn a_watch_ends_after_the_event_that_is_being_sent() {
        let cases: [(&str, [&'static [u8]; 4]); 2] = [
            ("application/json", [b"{}\n{", b"", b"}\n", b"{}\n"]),
            ("application/vnd.kubernetes.protobuf;stream=watch", [b"\0\0\0\x01a\0\0", b"\0\x02\n", b"b", b"\0"]),
        ];
        for (media_type, chunks) in cases {
            let frames = stream::iter(chunks).map(|chunk| Ok::<_, BoxError>(Frame::data(Bytes::from_static(chunk))));
            let body = StreamBody::new(frames.chain(stream::pending())).boxed_unsync();
            let response = Response::builder().header(header::CONTENT_TYPE, media_type).body(body).unwrap();
            let route_ended = Shutdown::new();
            let mut body = end_watch(response, Drain::default(), Some(route_ended.clone())).into_body();
            body.frame().await.unwrap().unwrap();
            route_ended.trigger();
            assert_eq!(body.collect().await.unwrap().to_bytes(), chunks[1..3].concat(), "{media_type}");
        }
    }
}
