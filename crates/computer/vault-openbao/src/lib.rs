//! The OpenBao drivers of the Vault trait.
