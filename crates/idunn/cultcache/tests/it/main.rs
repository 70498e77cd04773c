//! Integration tests on a real file system: golden files, conflicts, corruption, crashes and full disks.

#![allow(clippy::unwrap_used)]

mod crash;
mod damage;
mod full_disk;
mod golden;
mod locking;
mod records;
mod sharing;
