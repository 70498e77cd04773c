//! Operating system facilities: accounts, cgroups, subprocesses, disk space, file locations and user namespaces.

pub(crate) mod accounts;
pub(crate) mod cgroup;
pub mod command;
pub(crate) mod disk;
pub mod paths;
pub(crate) mod permissions;
pub(crate) mod user_namespace;

pub(crate) use supervision::helper;
