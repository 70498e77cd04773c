//! A crowd of visitors whose HTTP/2 requests have large headers.
//!
//! The frames are written here, because the `h2` client always compresses headers. An unoptimised server takes longer to
//! decompress them than to route the requests, so no queue would form.

use super::calls::concurrently;
use super::visitors::{CONNECTIONS, STREAMS_PER_CONNECTION};
use anyhow::{Context, Result};
use e2e::WAIT_TIMEOUT;
use e2e::ingress::Site;
use parking_lot::Mutex;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

/// Together, the headers of a request are just below the proxy's limit.
const HEADER_COUNT: usize = 12;
const HEADER_BYTES: usize = 4000;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const MAX_FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// Sends more concurrent requests than the proxy permits, and waits for their end.
pub(super) fn crowd(site: &Site) -> Result<()> {
    let sockets = Mutex::new(Vec::new());
    concurrently(CONNECTIONS, || {
        let socket = connect(site).context("a visitor got no response")?;
        sockets.lock().push(socket);
        Ok(())
    })?;
    let block = header_block(site, HEADER_COUNT);
    let streams = (3..).step_by(2).take(STREAMS_PER_CONNECTION);
    let requests: Vec<u8> = streams.flat_map(|stream| request(stream, &block)).collect();
    concurrently(CONNECTIONS, || {
        let mut socket = sockets.lock().pop().context("each thread has a socket")?;
        let result = socket.write_all(&requests).and_then(|()| await_responses(&mut socket, STREAMS_PER_CONNECTION));
        // The proxy may refuse the requests in any way.
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(error).context("visitors got no response"),
            _ => Ok(()),
        }
    })
}

/// Opens a connection. Its first request tells the proxy to which account it belongs.
fn connect(site: &Site) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, site.port))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.set_write_timeout(Some(WAIT_TIMEOUT))?;
    socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &request(1, &header_block(site, 0))].concat())?;
    await_responses(&mut socket, 1)?;
    socket.write_all(&frame(SETTINGS, ACK, 0, &[]))?;
    Ok(socket)
}

/// Reads until `count` requests have a response or were reset.
fn await_responses(socket: &mut TcpStream, count: usize) -> io::Result<()> {
    let mut responses = 0;
    while responses < count {
        let mut head = [0; 9];
        socket.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        socket.read_exact(&mut vec![0; length as usize])?;
        if matches!(head[3], HEADERS | RST_STREAM) {
            responses += 1;
        }
    }
    Ok(())
}

/// Encodes the headers of a GET request as HPACK literals without indexing.
fn header_block(site: &Site, large_headers: usize) -> Vec<u8> {
    let mut block = Vec::new();
    let mut add = |name: &str, value: &str| {
        block.push(0);
        push_string(&mut block, name);
        push_string(&mut block, value);
    };
    add(":method", "GET");
    add(":scheme", "http");
    add(":path", "/");
    add(":authority", &site.host);
    for index in 0..large_headers {
        add(&format!("x-{index}"), &"a".repeat(HEADER_BYTES));
    }
    block
}

/// Appends a string, after its length as an integer with a prefix of 7 bits.
fn push_string(block: &mut Vec<u8>, text: &str) {
    block.push(text.len().min(127) as u8);
    if let Some(mut rest) = text.len().checked_sub(127) {
        while rest >= 128 {
            block.push((rest % 128 + 128) as u8);
            rest /= 128;
        }
        block.push(rest as u8);
    }
    block.extend_from_slice(text.as_bytes());
}

fn request(stream: u32, block: &[u8]) -> Vec<u8> {
    let count = block.len().div_ceil(MAX_FRAME_BYTES);
    let mut frames = Vec::new();
    for (index, fragment) in block.chunks(MAX_FRAME_BYTES).enumerate() {
        let end = if index + 1 == count { END_HEADERS } else { 0 };
        if index == 0 {
            frames.extend(frame(HEADERS, END_STREAM | end, stream, fragment));
        } else {
            frames.extend(frame(CONTINUATION, end, stream, fragment));
        }
    }
    frames
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
