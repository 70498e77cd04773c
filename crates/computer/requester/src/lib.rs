//! Rents nodes from the compute market.
