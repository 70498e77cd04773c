//! Decodes the frames of exec, attach and port-forward streams: those of a node's tunnel, and a client's SPDY frames.

// These modules are private and self-contained. Including them avoids an instrumented build of the whole API server.
#[expect(dead_code)]
#[path = "../../../kubernetes/apiserver/src/endpoints/streams/spdy/frame.rs"]
mod spdy_frame;
#[path = "../../../kubernetes/apiserver/src/endpoints/streams/spdy/headers.rs"]
mod spdy_headers;

use bytes::BytesMut;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use node_api::frame::{Channel, Frame, MAX_PAYLOAD};
use std::io::Write;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut tunnel = BytesMut::new();
    for (channel, payload) in [(Channel::Stdout, "text"), (Channel::Error, "{}"), (Channel::Close, "\0")] {
        Frame { channel, payload: payload.into() }.encode(&mut tunnel);
    }
    let mut writer = spdy_headers::Writer::new();
    let mut open_stream = |stream_type| {
        let payload = writer.write(&[("streamtype", stream_type), ("port", "80")]);
        spdy_frame::Frame::Control { type_: spdy_frame::SYN_STREAM, flags: 0, payload }.encode()
    };
    let data = spdy_frame::Frame::Data { stream: 1, fin: true, payload: "text".into() }.encode();
    let header_block = b"\0\0\0\x01\0\0\0\x04port\0\0\0\x0280";
    vec![tunnel.to_vec(), [open_stream("error"), open_stream("data"), data].concat(), header_block.to_vec()]
}

pub(crate) fn run(input: &[u8]) {
    decode_tunnel_frames(input);
    decode_spdy_frames(input);
    // A mutation rarely leaves compressed data valid, so the input is also read as a decompressed header block.
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(input).and_then(|()| encoder.flush()).expect("a block can be compressed");
    let _ = spdy_headers::Reader::new().read(encoder.get_ref());
}

fn decode_tunnel_frames(input: &[u8]) {
    let (mut rest, mut encoded) = (BytesMut::from(input), BytesMut::new());
    while let Ok(Some(frame)) = Frame::decode(&mut rest) {
        frame.encode(&mut encoded);
    }
    assert!([encoded, rest].concat() == input, "the frames do not round-trip");
}

fn decode_spdy_frames(input: &[u8]) {
    let (mut rest, mut headers) = (BytesMut::from(input), spdy_headers::Reader::new());
    while let Ok(Some(frame)) = spdy_frame::Frame::decode(&mut rest, MAX_PAYLOAD) {
        let reencoded = spdy_frame::Frame::decode(&mut frame.encode().into(), MAX_PAYLOAD);
        assert_eq!(reencoded.ok().flatten().as_ref(), Some(&frame));
        if let spdy_frame::Frame::Control { payload, .. } = frame
            && headers.read(&payload).is_err()
        {
            return;
        }
    }
}
