//! Linux calls that the safe wrappers leave out. Only this crate and `allocator` have `unsafe`.

pub mod child;
pub mod ext4;
pub mod isolation;
pub mod jail;
pub mod listen_fds;
pub mod memory;
pub mod namespace;
pub mod netlink;
pub mod process;
pub mod randomness;
pub mod sched;
pub mod socket_filter;
pub mod sparse;
pub mod tap;
pub mod termination;
pub mod tree;
pub mod tun;
pub mod user_namespace;
