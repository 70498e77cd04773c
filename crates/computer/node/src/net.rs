//! Node networking: the uplink, the Pod bridge, nftables rules for Services, and cluster DNS.

pub(crate) mod address;
pub(crate) mod cluster;
pub(crate) mod dns;
pub(crate) mod dns_server;
pub(crate) mod link;
pub(crate) mod netlink;
pub(crate) mod nft;
pub(crate) mod pods;
pub(crate) mod services;

#[cfg(test)]
mod kernel_tests;
#[cfg(test)]
mod tests;
