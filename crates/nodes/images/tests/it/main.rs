//! Tests of the image store and service through their public interface.
#![cfg(test)]

mod access;
mod accounts;
mod allowance;
mod architectures;
mod cache;
mod documents;
mod fixtures;
mod host;
mod imports;
mod kept;
mod refusals;
mod registry;
mod rootfs;
mod sources;
mod temporary;
mod transfers;
