//! Copies the data of a forwarded port between a request and a connection to a Pod.

use bytes::Bytes;
use http_body_util::BodyExt;
use runtime::{BoxError, Shutdown};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use transport::tcp::{FramedStream, ResettingSocket, Stream, copy_with_resets};

/// Size of a read buffer.
const CHUNK_BYTES: usize = 16 * 1024;
/// How long a Pod may accept no input after the response has ended.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// For how long, and for how many bytes, a `CONNECT` stream stays open after its connection has failed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DISCARDED_BYTES: u64 = 1 << 20;

type Sender = mpsc::Sender<Result<Bytes, BoxError>>;

/// Copies between a `CONNECT` stream and its connection until both have ended.
pub(super) async fn relay_upgraded(connection: TcpStream, mut tunnel: impl Stream, is_framed: bool) {
    let mut connection = ResettingSocket::new(connection);
    let mut resumes = crate::suspension::subscribe_to_resumes();
    let copy = async {
        if is_framed {
            copy_with_resets(FramedStream::new(&mut tunnel), &mut connection, Duration::MAX).await
        } else {
            copy_with_resets(&mut tunnel, &mut connection, Duration::MAX).await
        }
    };
    let result = tokio::select! {
        biased;
        // The client is gone, and a FIN would make a truncated request look complete.
        _thaw_guard = resumes.recv() => return connection.reset_now(),
        result = copy => result,
    };
    // A thaw waits for every subscriber.
    drop(resumes);
    drop(connection);
    if result.is_err() {
        linger(tunnel).await;
    }
}

/// Ends the output without the last frame, and discards the input. A Pod may respond before it has read the request, and
/// the server would lose that response if its writes failed.
async fn linger(tunnel: impl Stream) {
    let (reader, mut writer) = tokio::io::split(tunnel);
    let (mut reader, mut sink) = (reader.take(MAX_DISCARDED_BYTES), tokio::io::sink());
    let close = async { tokio::join!(writer.shutdown(), tokio::io::copy(&mut reader, &mut sink)) };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, close).await;
}

/// Copies until both directions have ended. The Pod gets the rest of the input even if the output ends first. The
/// connection is shut down only after a complete input.
pub(super) async fn relay<B>(connection: impl AsyncRead + AsyncWrite, mut input: B, output: Sender)
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
{
    let (reader, mut writer) = tokio::io::split(connection);
    let output_ended = Shutdown::new();
    let to_pod = async {
        while let Some(frame) = input.frame().await {
            let Ok(frame) = frame else { return };
            let Ok(data) = frame.into_data() else { continue };
            let stalled = async {
                output_ended.triggered().await;
                tokio::time::sleep(WRITE_TIMEOUT).await;
            };
            let is_written = tokio::select! {
                result = writer.write_all(&data) => result.is_ok(),
                () = stalled => false,
            };
            if !is_written {
                return;
            }
        }
        let _ = writer.shutdown().await;
    };
    let to_client = async {
        copy_output(reader, output).await;
        output_ended.trigger();
    };
    tokio::join!(to_pod, to_client);
}

async fn copy_output(mut reader: impl AsyncRead + Unpin, output: Sender) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read = tokio::select! {
            read = reader.read(&mut buffer) => read,
            () = output.closed() => return,
        };
        let chunk = match read {
            Ok(0) => return,
            Ok(length) => Bytes::copy_from_slice(&buffer[..length]),
            Err(error) => {
                let _ = output.send(Err(error.into())).await;
                return;
            }
        };
        if output.send(Ok(chunk)).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pod_that_half_closes_gets_all_input() {
        let (mut pod, connection) = tokio::io::duplex(16);
        let (output, mut response) = mpsc::channel(1);
        let input: Vec<u8> = (0..200).collect();
        tokio::spawn(relay(connection, http_body_util::Full::new(Bytes::from(input.clone())), output));
        pod.shutdown().await.unwrap();
        assert!(response.recv().await.is_none());
        tokio::time::sleep(WRITE_TIMEOUT / 2).await;
        let mut received = Vec::new();
        pod.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, input);
    }

    #[tokio::test]
    async fn a_failed_input_resets_the_connection() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut pod, _) = transport::tcp::Acceptor::new(&listener, "the test server").accept().await;
        let failure: Result<hyper::body::Frame<Bytes>, BoxError> = Err("the stream was cancelled".into());
        let input = http_body_util::StreamBody::new(futures_util::stream::iter([failure]));
        let (output, _) = mpsc::channel(1);
        relay(ResettingSocket::new(connection), input, output).await;
        assert_eq!(pod.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
}
