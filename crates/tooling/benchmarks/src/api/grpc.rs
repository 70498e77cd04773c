//! A minimal gRPC client and protobuf codec for benchmarking etcd.

use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::net::SocketAddr;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The size of the prefix of a gRPC message: a one-byte compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
const LENGTH_DELIMITED_WIRE_TYPE: u8 = 2;

/// One HTTP/2 connection over TLS.
#[derive(Clone)]
pub(super) struct Channel {
    /// The server's `host:port`.
    authority: String,
    sender: http2::SendRequest<Body>,
}

impl Channel {
    pub(super) async fn connect(address: SocketAddr, tls: &TlsConnector) -> Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let stream = tls.connect(address.ip().into(), tcp).await.context("TLS handshake")?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            // The same HTTP/2 settings as the API server's client.
            .initial_stream_window_size(2 << 20)
            .initial_connection_window_size(8 << 20)
            .max_frame_size(256 << 10)
            .handshake(TokioIo::new(stream))
            .await
            .context("HTTP/2 handshake")?;
        // The task exits when the last sender and stream are dropped.
        tokio::spawn(connection);
        Ok(Self { authority: address.to_string(), sender })
    }

    /// Makes a unary call and returns the size of the response.
    pub(super) async fn call(&self, method: &str, message: &[u8]) -> Result<usize> {
        let mut body = self.send(method, Body::new(Full::new(frame_message(message)))).await?;
        let mut length = 0;
        while let Some(frame) = body.frame().await {
            match frame?.into_data() {
                Ok(data) => length += data.len(),
                Err(frame) => check_status(frame.trailers_ref())?,
            }
        }
        Ok(length)
    }

    /// Opens a streaming call, sends one message and returns the response messages.
    pub(super) async fn call_streaming(
        &self,
        method: &str,
        message: &[u8],
    ) -> Result<impl Stream<Item = Result<Bytes>> + Send + use<>> {
        // The request body stays open, so that the server does not end the stream.
        let first_frame = stream::once(std::future::ready(Ok(Frame::data(frame_message(message)))));
        let body = self.send(method, Body::new(StreamBody::new(first_frame.chain(stream::pending())))).await?;
        Ok(stream::try_unfold((body, BytesMut::new()), |(mut body, mut buffer)| async move {
            loop {
                if let Some(message) = take_message(&mut buffer) {
                    return Ok(Some((message, (body, buffer))));
                }
                match body.frame().await {
                    Some(frame) => match frame?.into_data() {
                        Ok(data) => buffer.extend_from_slice(&data),
                        Err(frame) => check_status(frame.trailers_ref())?,
                    },
                    None => return Ok(None),
                }
            }
        }))
    }

    async fn send(&self, method: &str, body: Body) -> Result<Incoming> {
        let request = http::Request::post(format!("https://{}/{method}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(body)?;
        let response = self.sender.clone().send_request(request).await.with_context(|| method.to_owned())?;
        ensure!(response.status().is_success(), "{method}: {}", response.status());
        check_status(Some(response.headers()))?;
        Ok(response.into_body())
    }
}

/// Fails if the headers or trailers contain a gRPC error status.
fn check_status(headers: Option<&http::HeaderMap>) -> Result<()> {
    match headers.and_then(|headers| headers.get("grpc-status")) {
        Some(status) if status != "0" => {
            let message = headers.and_then(|headers| headers.get("grpc-message"));
            bail!("gRPC status {status:?}: {message:?}")
        }
        _ => Ok(()),
    }
}

/// Adds the gRPC prefix to an uncompressed message.
fn frame_message(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.len()).expect("messages of a benchmark are small"));
    bytes.put_slice(message);
    bytes.freeze()
}

/// Removes the first message from the buffer, or returns `None` if it has not arrived completely.
fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let length: [u8; 4] = buffer.get(1..PREFIX_BYTES)?.try_into().ok()?;
    let end = PREFIX_BYTES + u32::from_be_bytes(length) as usize;
    (buffer.len() >= end).then(|| buffer.split_to(end).freeze().slice(PREFIX_BYTES..))
}

/// Appends a length-delimited protobuf field.
pub(super) fn append_field(message: &mut Vec<u8>, field_number: u8, value: &[u8]) {
    // The tag contains the field number and, in its low three bits, the wire type. The length follows as a varint.
    message.push(field_number << 3 | LENGTH_DELIMITED_WIRE_TYPE);
    let mut length = value.len();
    while length >= 0x80 {
        message.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    message.push(length as u8);
    message.extend_from_slice(value);
}

/// Counts the occurrences of a length-delimited field. All other fields must be length-delimited or varints.
pub(super) fn count_fields(mut message: &[u8], field_number: u64) -> usize {
    let mut count = 0;
    while let Some(tag) = read_varint(&mut message) {
        let Some(length_or_value) = read_varint(&mut message) else { break };
        if tag & 7 == u64::from(LENGTH_DELIMITED_WIRE_TYPE) {
            count += usize::from(tag >> 3 == field_number);
            message = message.get(length_or_value as usize..).unwrap_or_default();
        }
    }
    count
}

/// Consumes a varint: seven bits per byte, with the high bit set in every byte but the last.
fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_written_and_counted() {
        let mut message = Vec::new();
        append_field(&mut message, 1, b"key");
        append_field(&mut message, 11, &[7; 300]);
        append_field(&mut message, 11, b"");
        assert_eq!(message[..5], [0x0a, 3, b'k', b'e', b'y']);
        assert_eq!(message[5..8], [0x5a, 0xac, 0x02]);
        // A varint field, which must be skipped.
        message.extend([0x18, 0x96, 0x01]);
        append_field(&mut message, 11, b"x");
        assert_eq!((count_fields(&message, 1), count_fields(&message, 11), count_fields(&message, 3)), (1, 3, 0));
    }

    #[test]
    fn only_complete_messages_are_taken_from_the_buffer() {
        let mut buffer = BytesMut::new();
        buffer.extend_from_slice(&frame_message(b"one"));
        buffer.extend_from_slice(&frame_message(b"two")[..6]);
        assert_eq!(take_message(&mut buffer).as_deref(), Some(&b"one"[..]));
        assert_eq!(take_message(&mut buffer), None);
        buffer.extend_from_slice(b"wo");
        assert_eq!(take_message(&mut buffer).as_deref(), Some(&b"two"[..]));
    }
}
