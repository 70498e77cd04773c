//! Migrates open streams to another endpoint of the same process, so that their endpoint's key and port become free.
//!
//! 1. On each connection, the server opens a stream and sends a [`Notice`].
//! 2. For each of its streams, the client opens a *replacement* at the other endpoint, and sends the [`StreamName`].
//! 3. The server finishes its direction of the old stream, and writes to the replacement.
//! 4. When the client has read the old stream to its end, it does the same.
//!
//! Each side reads all of the old stream first, so no byte is sent twice.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use iroh::endpoint::Connection;
use parking_lot::Mutex;
use runtime::Shutdown;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use super::migrating_stream::{MigratingStream, Side};
use crate::stream::Notice;
use crate::{Client, Endpoint, EndpointId, Handler, Stream, Ticket, liveness};

const ALPN: &[u8] = b"socialweb/pipe-migration/1";
/// A client gives up the other endpoint after this time, because its process can exit while the relay restarts.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// Identifies an incoming stream. The peer is not sent but authenticated, so a client can replace only its own streams.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct StreamName {
    peer: EndpointId,
    connection: u64,
    index: u64,
}

struct OpenStream {
    connection: Connection,
    replacement: oneshot::Sender<Stream>,
    /// Triggered when the stream has migrated or ended.
    released: Shutdown,
}

/// Forwards streams like [`forward_to`](super::forward_to), and can migrate them. Clones share the streams.
#[derive(Clone, Default)]
pub struct Forwarder {
    streams: Arc<Mutex<HashMap<StreamName, OpenStream>>>,
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

impl Forwarder {
    /// Returns a handler that connects each stream to `target`.
    pub fn handler(&self, target: SocketAddr) -> impl Handler + use<> {
        let forwarder = self.clone();
        move |stream: Stream| forwarder.clone().forward(stream, target)
    }

    /// Whether [`migrate_to`](Self::migrate_to) has anything to do.
    pub fn has_streams(&self) -> bool {
        !self.streams.lock().is_empty()
    }

    /// Migrates the streams that are open now to `endpoint`, which must have the same relays as theirs.
    ///
    /// Completes when each has migrated or ended. Only the streams of [`proxy`](super::proxy) migrate, so the caller must
    /// limit the wait.
    pub async fn migrate_to(&self, endpoint: &Endpoint) {
        let streams = std::mem::take(&mut *self.streams.lock());
        let mut connections = HashMap::new();
        let mut replacements = HashMap::new();
        let mut releases = Vec::new();
        for (name, stream) in streams {
            connections.insert(name.connection, stream.connection);
            replacements.insert(name, stream.replacement);
            releases.push(stream.released);
        }
        let replacements = Arc::new(Mutex::new(replacements));
        endpoint.serve(ALPN, move |mut stream: Stream| {
            let replacements = replacements.clone();
            async move {
                let Ok(name) = read_name(&mut stream).await else { return };
                let waiting = replacements.lock().remove(&name);
                if let Some(sender) = waiting {
                    let _ = sender.send(stream);
                }
            }
        });
        // A notice fails only with its connection, whose streams then end.
        let notices = connections.into_iter().map(|(id, connection)| async move {
            Notice { endpoint: endpoint.id(), connection: id }.send(&connection).await
        });
        join_all(notices).await;
        for released in releases {
            released.triggered().await;
        }
    }

    async fn forward(self, stream: Stream, target: SocketAddr) {
        let connection = stream.connection().quic.clone();
        let name = StreamName { peer: stream.peer(), connection: connection.stable_id() as u64, index: stream.index() };
        let (sender, replacement) = oneshot::channel();
        let stream = MigratingStream::new(stream, Side::Server, replacement.map(Result::ok).boxed());
        let released = stream.released();
        // The `dumbpipe` program cannot migrate.
        if connection.alpn() != super::ALPN {
            let open = OpenStream { connection: connection.clone(), replacement: sender, released: released.clone() };
            self.streams.lock().insert(name, open);
        }
        // A stream keeps its endpoint's port, so it must not wait for a target that has stopped accepting connections.
        let lost = async move { released.unless_triggered(connection.closed()).await };
        tokio::select! {
            () = super::connect_and_forward(stream, target) => {}
            Some(_) = lost => {}
        }
        self.streams.lock().remove(&name);
    }
}

async fn read_name(stream: &mut Stream) -> io::Result<StreamName> {
    let connection = stream.read_u64().await?;
    let index = stream.read_u64().await?;
    Ok(StreamName { peer: stream.peer(), connection, index })
}

/// Makes a stream that `client` has opened migrate when its server asks for that.
pub(super) fn follow(stream: Stream, client: Client) -> MigratingStream {
    let mut notices = stream.connection().notice.subscribe();
    let index = stream.index();
    let replacement = async move {
        let notice = (*notices.wait_for(Option::is_some).await.ok()?)?;
        let opened = open_replacement(&client, notice, index).await;
        opened.inspect_err(|error| tracing::warn!(%error, "cannot migrate a link stream")).ok()
    };
    MigratingStream::new(stream, Side::Client, replacement.boxed())
}

async fn close_when_silent(connection: Connection) {
    liveness::until_silent(&connection, MAX_SILENCE).await;
    connection.close(0_u32.into(), b"unresponsive");
}

async fn open_replacement(client: &Client, notice: Notice, index: u64) -> io::Result<Stream> {
    let ticket = Ticket::new(notice.endpoint, client.ticket().relays().cloned());
    // The relay may restart with the server, and no later process has this endpoint's key.
    let mut stream = client.endpoint.client(ticket).without_restart_detection().open(ALPN).await?;
    runtime::spawn(close_when_silent(stream.connection().quic.clone()));
    stream.write_u64(notice.connection).await?;
    stream.write_u64(index).await?;
    Ok(stream)
}
