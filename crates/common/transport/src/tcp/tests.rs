//! Tests how the end of a stream passes through sockets, frames and copies.

use super::{Acceptor, FramedStream, ResettingSocket, copy_with_resets};
use std::io::ErrorKind;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::net::{TcpListener, TcpStream};

async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (near, Acceptor::new(&listener, "the test").accept().await.0)
}

/// Returns the ends of two proxies that a framed stream connects. Its small buffer splits the frames' headers.
async fn two_proxies() -> (TcpStream, TcpStream) {
    let ((client, client_side), (backend_side, backend)) = (socket_pair().await, socket_pair().await);
    let (near, far) = duplex(127);
    tokio::spawn(copy_with_resets(ResettingSocket::new(client_side), FramedStream::new(near), Duration::MAX));
    tokio::spawn(copy_with_resets(FramedStream::new(far), ResettingSocket::new(backend_side), Duration::MAX));
    (client, backend)
}

async fn read_all(stream: &mut (impl AsyncRead + Unpin)) -> (Vec<u8>, Result<(), ErrorKind>) {
    let mut received = Vec::new();
    let end = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut received)).await.unwrap();
    (received, end.map(drop).map_err(|error| error.kind()))
}

#[tokio::test]
async fn a_reset_passes_in_both_directions() {
    let ((client, backend), (other_client, other_backend)) = (two_proxies().await, two_proxies().await);
    for (mut sender, mut receiver) in [(client, backend), (other_backend, other_client)] {
        sender.write_all(b"half").await.unwrap();
        receiver.read_exact(&mut [0; 4]).await.unwrap();
        sender.set_zero_linger().unwrap();
        drop(sender);
        assert_eq!(read_all(&mut receiver).await, (Vec::new(), Err(ErrorKind::ConnectionReset)));
    }
}

#[tokio::test]
async fn a_normal_close_passes_with_all_data_and_keeps_the_other_direction_open() {
    let (mut client, mut backend) = two_proxies().await;
    let data: Vec<u8> = (0..251).cycle().take(200_000).collect();
    let upload = async {
        client.write_all(&data).await.unwrap();
        client.shutdown().await.unwrap();
    };
    assert!(tokio::join!(upload, read_all(&mut backend)).1 == (data.clone(), Ok(())));
    let download = async {
        backend.write_all(&data).await.unwrap();
        drop(backend);
    };
    assert!(tokio::join!(download, read_all(&mut client)).1 == (data.clone(), Ok(())));
}

#[tokio::test]
async fn a_reset_that_a_write_has_seen_fails_the_read_too() {
    let (socket, peer) = socket_pair().await;
    let mut socket = ResettingSocket::new(socket);
    ResettingSocket::new(peer).reset_now();
    let write_until_failure = async { while socket.write_all(b"ping").await.is_ok() {} };
    tokio::time::timeout(WAIT_TIMEOUT, write_until_failure).await.unwrap();
    assert_eq!(read_all(&mut socket).await.1, Err(ErrorKind::ConnectionReset));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_slow_reader_gets_the_data_before_a_reset() {
    let (socket, mut peer) = socket_pair().await;
    socket.writable().await.unwrap();
    let mut sent_bytes = 0;
    while let Ok(length) = socket.try_write(&[7; 1 << 16]) {
        sent_bytes += length;
    }
    drop(ResettingSocket::new(socket));
    let (received, end) = read_all(&mut peer).await;
    assert_eq!((received.len(), end), (sent_bytes, Err(ErrorKind::ConnectionReset)));
}

#[tokio::test]
async fn a_socket_closes_normally_until_its_switch_is_enabled() {
    let (socket, mut peer) = socket_pair().await;
    drop(ResettingSocket::with_switch(socket));
    assert_eq!(read_all(&mut peer).await, (Vec::new(), Ok(())));
}

#[tokio::test]
async fn only_the_empty_frame_ends_a_framed_stream() {
    for (wire, end) in [
        (&b"\0\x02ab\0\0"[..], Ok(())),
        (&b"\0\x02ab"[..], Err(ErrorKind::ConnectionReset)),
        (&b"\0\x02ab\0"[..], Err(ErrorKind::ConnectionReset)),
        (&b"\xff\xffab"[..], Err(ErrorKind::ConnectionReset)),
    ] {
        assert_eq!(read_all(&mut FramedStream::new(wire)).await, (b"ab".to_vec(), end));
    }
}
