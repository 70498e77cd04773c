//! The protocol with which the host suspends and resumes a node.
//!
//! 1. On `POST /freeze`, the agent freezes all containers, flushes the disks and starts to poll its join drive.
//! 2. The host saves the VM and stops it.
//! 3. To resume the node, the host restores the VM with a [`ResumeMessage`] on that drive. The drive works without a
//!    network, which matters because the VM's connections ended with its NAT.
//! 4. The agent corrects the clock, reseeds the random number generator, renews its credentials and thaws the containers.
//! 5. The message has aged on its way, so the agent corrects the clock again with the API server's time.
//!
//! `POST /thaw` waits for step 4, or cancels a suspension after step 1. Both requests are idempotent.

use crate::join_drive;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const MAGIC: &[u8; 8] = b"resume/1";

/// The response to `POST /freeze`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Frozen {
    /// The memory that the guest can give to its balloon device, so that the host need not save it.
    pub free_bytes: u64,
}

/// The content of the join drive of a resumed VM.
#[derive(Clone, PartialEq, Eq)]
pub struct ResumeMessage {
    /// The seed of the guest's random number generator.
    pub entropy: [u8; join_drive::ENTROPY],
    /// The host's time, since the Unix epoch.
    pub time: Duration,
}

impl std::fmt::Debug for ResumeMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResumeMessage").field("time", &self.time).finish_non_exhaustive()
    }
}

impl ResumeMessage {
    /// Creates a message.
    pub fn new(entropy: [u8; join_drive::ENTROPY], time: Duration) -> Self {
        Self { entropy, time }
    }

    /// Encodes the whole drive.
    pub fn encode(&self) -> Vec<u8> {
        let microseconds = u64::try_from(self.time.as_micros()).unwrap_or(u64::MAX);
        let mut drive = [MAGIC.as_slice(), &self.entropy, &microseconds.to_be_bytes()].concat();
        drive.resize(join_drive::SIZE, 0);
        drive
    }

    /// Decodes a drive. Returns `None` if it has other content.
    pub fn decode(drive: &[u8]) -> Option<Self> {
        let (entropy, rest) = drive.strip_prefix(MAGIC)?.split_first_chunk()?;
        Some(Self { entropy: *entropy, time: Duration::from_micros(u64::from_be_bytes(*rest.first_chunk()?)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_round_trips_and_a_blank_drive_has_none() {
        let message = ResumeMessage::new([7; join_drive::ENTROPY], Duration::from_micros(1_800_000_000_123_456));
        let drive = message.encode();
        assert_eq!(drive.len(), join_drive::SIZE);
        assert_eq!(ResumeMessage::decode(&drive), Some(message));
        assert_eq!(ResumeMessage::decode(&drive[..40]), None);
        assert_eq!(ResumeMessage::decode(&[0; join_drive::SIZE]), None);
    }
}
