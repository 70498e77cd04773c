//! Detects the optional features of a rented node's kernel, which the bidder chooses.

use node_api::kernel::{LACKS_CONNTRACK_NETLINK, LACKS_EROFS, LACKS_NBD};
use std::sync::OnceLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KernelFeatures {
    pub(crate) has_nbd: bool,
    pub(crate) has_erofs: bool,
    pub(crate) has_conntrack_netlink: bool,
}

impl KernelFeatures {
    /// Returns the features of the running kernel. The first call loads modules, and blocks.
    pub(crate) fn get() -> Self {
        static FEATURES: OnceLock<KernelFeatures> = OnceLock::new();
        *FEATURES.get_or_init(|| {
            // The node image has every feature, and loads each module when it is first needed.
            if !crate::boot::service::is_active() {
                return Self { has_nbd: true, has_erofs: true, has_conntrack_netlink: true };
            }
            // The test for NBD also loads EROFS.
            let has_nbd = crate::block::has_nbd();
            Self {
                has_nbd,
                has_erofs: std::fs::read_to_string("/proc/filesystems").is_ok_and(|names| names.contains("erofs")),
                has_conntrack_netlink: crate::net::conntrack::has_netlink_interface(),
            }
        })
    }

    /// Returns the type of each Node condition, with the consequence if the feature is missing.
    pub(crate) fn conditions(self) -> [(&'static str, Option<&'static str>); 3] {
        [
            (LACKS_NBD, self.has_nbd, "the node cannot attach volumes, and pulls images itself"),
            (LACKS_EROFS, self.has_erofs, "the node pulls images itself"),
            (LACKS_CONNTRACK_NETLINK, self.has_conntrack_netlink, "UDP flows pause when their endpoint is replaced"),
        ]
        .map(|(condition, is_present, consequence)| (condition, (!is_present).then_some(consequence)))
    }
}
