//! Carries one byte stream on each data channel of a connection.
//!
//! A channel is ordered and reliable, and its messages are the stream's bytes without any framing. It has no
//! half-close: an end that has finished writing closes the channel once the other end has acknowledged its data.

use crate::peer::Step;
use crate::{Peer, Result};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use str0m::channel::{ChannelConfig, ChannelId};
use str0m::{Event, IceConnectionState, Rtc};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, watch};

/// The size that all WebRTC implementations accept.
const MAX_MESSAGE_BYTES: usize = 16 << 10;
const STREAM_BUFFER_BYTES: usize = 64 << 10;
pub(crate) const MAX_STREAMS: usize = 64;
/// The received bytes of all streams at which the connection stops taking more. It exceeds the window of SSH.
const CONGESTION_BYTES: usize = 4 << 20;
/// Small messages arrive even during congestion. A stream that reaches this total with them is closed.
const MAX_UNREAD_BYTES: usize = 2 * CONGESTION_BYTES;
/// The time that a bridged socket may stay open after its stream has ended.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes of one data channel. Shutting it down or dropping it closes the channel in both directions.
pub type Stream = DuplexStream;

/// A connection that carries byte streams. Dropping it closes the connection.
pub struct Connection {
    /// Delivers the driver's ends of new streams.
    opened: mpsc::Sender<DuplexStream>,
    accepted: Mutex<mpsc::Receiver<Stream>>,
    state: watch::Receiver<State>,
}

#[derive(Clone, PartialEq)]
enum State {
    Connecting,
    Connected,
    /// The connection has ended, for this reason.
    Closed(String),
}

impl Peer {
    /// Runs the connection in the background. Data channels with another label than `label` are closed.
    pub fn into_streams(self, label: &str, connect_timeout: Duration) -> Connection {
        let (opened, to_open) = mpsc::channel(MAX_STREAMS);
        let (to_accept, accepted) = mpsc::channel(MAX_STREAMS);
        let (state_sender, state) = watch::channel(State::Connecting);
        let pipes = VecDeque::new();
        let mut driver = Driver { peer: self, label: label.into(), pipes, to_open, to_accept, state: state_sender };
        runtime::spawn(async move {
            let result = driver.run(connect_timeout).await;
            // The other end would otherwise wait for its consent checks to time out.
            let _ = driver.peer.close().await;
            let reason = result.map_or_else(|error| error.to_string(), |()| "the connection was closed".into());
            driver.state.send_replace(State::Closed(reason));
            let Driver { pipes, to_accept, .. } = driver;
            drop(to_accept);
            pipes.into_iter().for_each(Pipe::finish);
        });
        Connection { opened, accepted: Mutex::new(accepted), state }
    }
}

impl Connection {
    /// Waits until the first data channel is open. On the end that made the [`Offer`](crate::Offer), that channel is the
    /// first result of [`Self::accept`].
    pub async fn connected(&self) -> Result<()> {
        let state = self.state.clone().wait_for(|state| *state != State::Connecting).await?.clone();
        match state {
            State::Closed(reason) => Err(reason.into()),
            State::Connecting | State::Connected => Ok(()),
        }
    }

    /// Opens a data channel. Beyond 64 streams, the new one ends at once.
    pub async fn open(&self) -> Result<Stream> {
        self.connected().await?;
        let (stream, end) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        self.opened.send(end).await.map_err(|_| "the connection was closed")?;
        Ok(stream)
    }

    /// Returns the next data channel that did not come from [`Self::open`], or `None` if the connection has ended.
    pub async fn accept(&self) -> Option<Stream> {
        self.accepted.lock().await.recv().await
    }

    /// Waits until the connection has ended, and returns the reason.
    pub async fn closed(&self) -> String {
        wait_until_closed(self.state.clone()).await
    }

    /// Closes the connection, and waits until the other end has been notified.
    pub async fn close(self) {
        let Self { opened, state, .. } = self;
        drop(opened);
        wait_until_closed(state).await;
    }
}

/// Copies bytes in both directions until `stream` ends. The end of `socket` closes `stream`. A data channel cannot report
/// a reset, so use it only for a protocol that marks its own end, such as SSH.
pub async fn bridge(stream: Stream, socket: TcpStream) {
    let _ = socket.set_nodelay(true);
    let _ = transport::tcp::copy_until_backend_ends(socket, stream, HALF_CLOSE_TIMEOUT).await;
}

async fn wait_until_closed(mut state: watch::Receiver<State>) -> String {
    match state.wait_for(|state| matches!(state, State::Closed(_))).await.as_deref() {
        Ok(State::Closed(reason)) => reason.clone(),
        _ => "the connection failed".into(),
    }
}

struct Driver {
    peer: Peer,
    label: String,
    pipes: VecDeque<Pipe>,
    to_open: mpsc::Receiver<DuplexStream>,
    to_accept: mpsc::Sender<Stream>,
    state: watch::Sender<State>,
}

impl Driver {
    async fn run(&mut self, connect_timeout: Duration) -> Result<()> {
        let connect_deadline = std::time::Instant::now() + connect_timeout;
        loop {
            let is_connected = *self.state.borrow() == State::Connected;
            let mut deadline = match self.peer.poll().await? {
                Step::Idle(deadline) => deadline,
                Step::Event(event) => {
                    match *event {
                        Event::ChannelOpen(id, label) => self.add_channel(id, &label),
                        Event::ChannelData(message) => self.receive(message.id, message.data),
                        Event::ChannelClose(id) => self.mark_closed(id),
                        Event::Closed => return Ok(()),
                        // Until the connection is up, a check from the other end can still create a candidate pair.
                        Event::IceConnectionStateChange(IceConnectionState::Disconnected) if is_connected => {
                            return Err("the other end stopped responding".into());
                        }
                        _ => {}
                    }
                    continue;
                }
            };
            if !is_connected {
                if std::time::Instant::now() >= connect_deadline {
                    return Err(match self.peer.refused_address() {
                        Some(address) => {
                            format!("no address responds, and the private address {address} is not allowed")
                        }
                        None => format!("no address responds within {connect_timeout:?}"),
                    }
                    .into());
                }
                deadline = deadline.min(connect_deadline);
            }
            // Each pass starts with another stream, because all share one send buffer.
            self.pipes.rotate_left(self.pipes.len().min(1));
            let mut has_changed = false;
            self.pipes.retain_mut(|pipe| {
                has_changed |= pipe.send(&mut self.peer.rtc);
                pipe.channel.is_some() || !pipe.unread.is_empty()
            });
            if has_changed {
                continue;
            }
            self.peer.is_congested = self.unread_bytes() >= CONGESTION_BYTES;
            tokio::select! {
                packet = self.peer.wait(deadline) => self.peer.handle(packet?)?,
                () = poll_fn(|context| poll_pipes(&mut self.pipes, context)) => {}
                end = self.to_open.recv() => match end {
                    Some(end) => self.open_channel(end),
                    None => return Ok(()),
                },
            }
        }
    }

    fn unread_bytes(&self) -> usize {
        self.pipes.iter().map(|pipe| pipe.unread.len()).sum()
    }

    fn pipe(&mut self, id: ChannelId) -> Option<&mut Pipe> {
        self.pipes.iter_mut().find(|pipe| pipe.channel == Some(id))
    }

    fn open_channel(&mut self, end: DuplexStream) {
        if self.pipes.len() < MAX_STREAMS {
            let config = ChannelConfig { label: self.label.clone(), ..ChannelConfig::default() };
            self.pipes.push_back(Pipe::new(self.peer.rtc.direct_api().create_data_channel(config), end));
        }
    }

    fn add_channel(&mut self, id: ChannelId, label: &str) {
        self.state.send_replace(State::Connected);
        if self.pipe(id).is_some() {
            return;
        }
        let (stream, end) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        if label == self.label && self.pipes.len() < MAX_STREAMS && self.to_accept.try_send(stream).is_ok() {
            self.pipes.push_back(Pipe::new(id, end));
        } else {
            self.peer.rtc.direct_api().close_data_channel(id);
        }
    }

    fn receive(&mut self, id: ChannelId, data: Vec<u8>) {
        if self.unread_bytes() + data.len() > MAX_UNREAD_BYTES {
            self.peer.rtc.direct_api().close_data_channel(id);
            self.mark_closed(id);
        } else if let Some(pipe) = self.pipe(id) {
            pipe.unread.extend(data);
        }
    }

    fn mark_closed(&mut self, id: ChannelId) {
        if let Some(pipe) = self.pipe(id) {
            pipe.channel = None;
        }
    }
}

/// Connects one data channel to its [`Stream`].
struct Pipe {
    /// `None` after the channel has closed. The pipe remains until the stream has taken `unread`.
    channel: Option<ChannelId>,
    end: DuplexStream,
    unread: VecDeque<u8>,
    unsent: Vec<u8>,
    has_finished_writing: bool,
}

impl Pipe {
    fn new(channel: ChannelId, end: DuplexStream) -> Self {
        Self { channel: Some(channel), end, unread: VecDeque::new(), unsent: Vec::new(), has_finished_writing: false }
    }

    /// Passes a message or the end of the stream to the channel, if it is open. Returns whether it did.
    fn send(&mut self, rtc: &mut Rtc) -> bool {
        let Some(id) = self.channel else { return false };
        let Some(mut channel) = rtc.channel(id) else { return false };
        if self.unsent.is_empty() {
            if !self.has_finished_writing || channel.buffered_amount() > 0 {
                return false;
            }
        } else if let Ok(is_accepted) = channel.write(true, &self.unsent) {
            if is_accepted {
                self.unsent.clear();
            }
            return is_accepted;
        }
        rtc.direct_api().close_data_channel(id);
        self.channel = None;
        true
    }

    /// Exchanges bytes with the stream. Returns whether anything has changed.
    fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_changed = false;
        if !self.unread.is_empty()
            && let Poll::Ready(written) = Pin::new(&mut self.end).poll_write(context, self.unread.as_slices().0)
        {
            // The bytes for a stream that has been dropped are discarded.
            self.unread.drain(..written.unwrap_or(self.unread.len()));
            if self.unread.is_empty() {
                self.unread.shrink_to(STREAM_BUFFER_BYTES);
            }
            has_changed = true;
        }
        // After the channel has closed, writes are discarded, so that a blocked writer goes on to read the rest.
        if (self.unsent.is_empty() || self.channel.is_none()) && !self.has_finished_writing {
            let mut buffer = [const { std::mem::MaybeUninit::uninit() }; MAX_MESSAGE_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            if Pin::new(&mut self.end).poll_read(context, &mut buffer).is_ready() {
                self.unsent = buffer.filled().to_vec();
                self.has_finished_writing = self.unsent.is_empty();
                has_changed = true;
            }
        }
        has_changed
    }

    /// Delivers the remaining bytes in the background, after the connection has ended.
    fn finish(mut self) {
        self.channel = None;
        if !self.unread.is_empty() {
            runtime::spawn(poll_fn(move |context| {
                while !self.unread.is_empty() {
                    if !self.poll(context) {
                        return Poll::Pending;
                    }
                }
                Poll::Ready(())
            }));
        }
    }
}

fn poll_pipes(pipes: &mut VecDeque<Pipe>, context: &mut Context<'_>) -> Poll<()> {
    let mut has_changed = false;
    for pipe in pipes {
        has_changed |= pipe.poll(context);
    }
    if has_changed { Poll::Ready(()) } else { Poll::Pending }
}
