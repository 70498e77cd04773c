//! The Node conditions with which a rented node reports the optional features of its kernel. Each is `True` if the
//! feature is missing. A node without the conditions has every feature.

/// The network block device driver, which attaches volumes and images.
pub const LACKS_NBD: &str = "KernelLacksNBD";
/// The file system of the images that the control plane serves.
pub const LACKS_EROFS: &str = "KernelLacksEROFS";
/// Conntrack's netlink interface, which moves UDP flows to new endpoints at once.
pub const LACKS_CONNTRACK_NETLINK: &str = "KernelLacksConntrackNetlink";
