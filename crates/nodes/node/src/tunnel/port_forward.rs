//! Copies the data of a forwarded port between a request and a connection to a Pod.

use bytes::Bytes;
use http_body_util::BodyExt;
use runtime::{BoxError, Shutdown};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// Size of a read buffer.
const CHUNK_BYTES: usize = 16 * 1024;
/// How long a Pod may accept no input after the response has ended.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

type Sender = mpsc::Sender<Result<Bytes, BoxError>>;

/// Copies until both directions have ended. The Pod gets the rest of the input even if the output ends first.
pub(super) async fn relay<B>(connection: impl AsyncRead + AsyncWrite, mut input: B, output: Sender)
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
{
    let (reader, mut writer) = tokio::io::split(connection);
    let output_ended = Shutdown::new();
    let to_pod = async {
        while let Some(Ok(frame)) = input.frame().await {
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
                break;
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
}
