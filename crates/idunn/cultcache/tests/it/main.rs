//! Files on a real disk: golden bytes, conflicts, damage, kills, and disks without room.

#![allow(clippy::unwrap_used)]

mod crash;
mod damage;
mod full_disk;
mod golden;
mod locking;
mod records;
mod sharing;
