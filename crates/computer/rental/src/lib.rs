//! Rents general-purpose VMs from the compute market.
