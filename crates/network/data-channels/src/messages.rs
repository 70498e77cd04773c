//! Carries the messages of one data channel, for a protocol with its own flow control.

use crate::peer::Step;
use crate::{Peer, Result};
use str0m::channel::ChannelId;
use str0m::{Event, IceConnectionState};
use tokio::sync::mpsc;

impl Peer {
    /// Connects the queues to the first data channel, until it or `outgoing` closes. Fails if `incoming` is full.
    pub async fn carry_messages(
        mut self,
        incoming: mpsc::Sender<Vec<u8>>,
        mut outgoing: mpsc::Receiver<Vec<u8>>,
    ) -> Result<()> {
        let mut channel: Option<ChannelId> = None;
        let mut unsent: Option<Vec<u8>> = None;
        loop {
            let deadline = match self.poll().await? {
                Step::Idle(deadline) => deadline,
                Step::Event(event) => {
                    match *event {
                        Event::ChannelOpen(id, _) => channel = channel.or(Some(id)),
                        Event::ChannelData(message) if Some(message.id) == channel => {
                            incoming.try_send(message.data).map_err(|_| "the peer exceeded its window")?;
                            // One packet can hold more messages than the queue.
                            tokio::task::yield_now().await;
                        }
                        Event::ChannelClose(_) | Event::Closed => return Ok(()),
                        // Until the connection is up, a check from the other end can still create a candidate pair.
                        Event::IceConnectionStateChange(IceConnectionState::Disconnected) if channel.is_some() => {
                            return Ok(());
                        }
                        _ => {}
                    }
                    continue;
                }
            };
            if let Some(message) = &unsent
                && let Some(mut writer) = channel.and_then(|id| self.rtc.channel(id))
                && writer.write(true, message)?
            {
                unsent = None;
                continue;
            }
            tokio::select! {
                packet = self.wait(deadline) => self.handle(packet?)?,
                message = outgoing.recv(), if unsent.is_none() => match message {
                    Some(message) => unsent = Some(message),
                    None => break,
                },
            }
        }
        self.close().await
    }
}
