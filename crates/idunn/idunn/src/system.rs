//! Operating system facilities: accounts, cgroups, subprocesses, disk space and file locations.

pub(crate) mod accounts;
pub(crate) mod cgroup;
pub mod command;
pub(crate) mod disk;
pub mod paths;
pub(crate) mod permissions;

pub(crate) use supervision::helper;
