//! The properties by which the scaler chooses a machine.

use node_api::Architecture;
use node_api::size::NodeSize;

/// The size and the architecture of a machine. Types are ordered by size first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MachineType {
    pub(crate) size: NodeSize,
    pub(crate) architecture: Architecture,
}
