//! Looks up users and groups in `/etc/passwd` and `/etc/group`.

pub(crate) use supervision::accounts::users;
pub(crate) use supervision::accounts::{caller, group, login, user};
