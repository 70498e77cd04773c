//! Keeps a WebSocket open until a slow reader has received its data.

use controller_runtime::BoxError;
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};

/// How long a closing connection waits for a silent client, or for the Pod.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
const PONG_INTERVAL: Duration = Duration::from_secs(15);
const BYTES_PER_PONG: usize = 64 << 10;

/// Sends a normal closure, and discards input until the client replies, disconnects or stays silent.
///
/// The kernel may still hold megabytes for the client. If a ping reached a closed socket, the kernel would reset the
/// connection and discard them.
pub(in super::super) async fn close(
    mut sink: impl Sink<Message, Error = Error> + Unpin,
    mut source: impl Stream<Item = Result<Message, Error>> + Unpin,
) -> Result<(), BoxError> {
    let frame = CloseFrame { code: CloseCode::Normal, reason: "".into() };
    // A client may not read until it has written its input.
    let discard_input = async { while let Some(Ok(_)) = source.next().await {} };
    tokio::select! {
        result = sink.send(Message::Close(Some(frame))) => result?,
        () = discard_input => return Ok(()),
    }
    while let Ok(Some(Ok(message))) = timeout(CLOSE_TIMEOUT, source.next()).await {
        if message.is_close() {
            break;
        }
    }
    Ok(())
}

/// Replies to the client's closure, and waits for `node_response` to end. Dropping the response earlier would reset the
/// stream to the node, and discard the end of the client's input.
pub(in super::super) async fn acknowledge_close(
    mut sink: impl Sink<Message, Error = Error> + Unpin,
    node_response: impl Future<Output = ()>,
) {
    // The client may already be gone.
    let _ = timeout(CLOSE_TIMEOUT, async { tokio::join!(sink.close(), node_response) }).await;
}

/// Sends unsolicited pongs (RFC 6455, section 5.5.3).
///
/// kubectl fails after a minute without a pong. Replies to its pings are not enough: they wait behind all buffered
/// output, and the pings wait behind the input that the process has not read.
pub(in super::super) struct Heartbeat {
    is_enabled: bool,
    bytes_since_pong: usize,
    /// When a message was last preceded by a pong.
    last_pong: Instant,
}

impl Heartbeat {
    pub(in super::super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, bytes_since_pong: 0, last_pong: Instant::now() }
    }

    /// Sends pongs until `work` completes.
    pub(in super::super) async fn during<T>(
        &self,
        sink: &mut (impl Sink<Message, Error = Error> + Unpin),
        work: impl Future<Output = T>,
    ) -> Result<T, BoxError> {
        let mut work = pin!(work);
        loop {
            if let Ok(output) = timeout(PONG_INTERVAL, &mut work).await {
                return Ok(output);
            }
            if self.is_enabled {
                sink.send(pong()).await?;
            }
        }
    }

    /// Sends a message, after a pong if one is due.
    pub(in super::super) async fn send(
        &mut self,
        sink: &mut (impl Sink<Message, Error = Error> + Unpin),
        message: Message,
    ) -> Result<(), BoxError> {
        self.bytes_since_pong += message.len();
        let is_due = self.bytes_since_pong >= BYTES_PER_PONG || self.last_pong.elapsed() >= PONG_INTERVAL;
        if self.is_enabled && is_due {
            self.bytes_since_pong = 0;
            self.last_pong = Instant::now();
            sink.feed(pong()).await?;
        }
        Ok(sink.send(message).await?)
    }
}

fn pong() -> Message {
    Message::Pong(bytes::Bytes::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::DuplexStream;
    use tokio::time::sleep;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    async fn client_and_server() -> (WebSocketStream<DuplexStream>, WebSocketStream<DuplexStream>) {
        let (client, server) = tokio::io::duplex(1 << 20);
        let client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        (client, WebSocketStream::from_raw_socket(server, Role::Server, None).await)
    }

    #[tokio::test(start_paused = true)]
    async fn close_accepts_pings_until_the_client_has_read_the_output() {
        let (mut client, mut server) = client_and_server().await;
        server.send(Message::text("output")).await.unwrap();
        let (sink, source) = server.split();
        let closing = tokio::spawn(close(sink, source));
        for _ in 0..10 {
            sleep(CLOSE_TIMEOUT / 2).await;
            client.send(Message::Ping(bytes::Bytes::new())).await.expect("the server's socket is open");
        }
        assert_eq!(client.next().await.unwrap().unwrap(), Message::text("output"));
        assert!(client.next().await.unwrap().unwrap().is_close());
        client.flush().await.unwrap();
        timeout(CLOSE_TIMEOUT / 2, closing).await.unwrap().unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn close_releases_a_silent_client() {
        let (_client, server) = client_and_server().await;
        let (sink, source) = server.split();
        timeout(CLOSE_TIMEOUT * 2, close(sink, source)).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn pongs_are_sent_within_output_and_while_there_is_none() {
        let (client, mut server) = client_and_server().await;
        let mut heartbeat = Heartbeat::new(true);
        heartbeat.send(&mut server, Message::binary(vec![0_u8; BYTES_PER_PONG])).await.unwrap();
        heartbeat.during(&mut server, sleep(PONG_INTERVAL * 3 / 2)).await.unwrap();
        drop(server);
        let is_pong: Vec<bool> = client.take(3).map(|message| message.unwrap().is_pong()).collect().await;
        assert_eq!(is_pong, [true, false, true]);
    }
}
