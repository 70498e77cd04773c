//! The file with which the renter of a VM asks the VM's guest agent to publish ports.

use crate::RelayUrl;
use serde::{Deserialize, Serialize};

/// The content of `tunnels.json` in the guest agent's configuration directory. It is public, so it holds no key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestTunnels {
    /// The ports to publish.
    pub tunnels: Vec<GuestTunnel>,
}

impl GuestTunnels {
    /// The name of the file.
    pub(crate) const FILE_NAME: &str = "tunnels.json";
}

/// One published port of a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestTunnel {
    /// The DNS label under which the guest reports the public URL.
    pub tag: String,
    /// The port on the guest's loopback interface.
    pub port: u16,
    /// The relay. A `localhost` name refers to the VM's host.
    pub server: RelayUrl,
}
