//! Encrypted connections over iroh between hosts that have no inbound ports.
