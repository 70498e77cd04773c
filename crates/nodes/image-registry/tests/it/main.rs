//! Tests the distribution API of one registry in a temporary directory.
#![cfg(test)]

mod fixture;
mod limits;
mod protocol;
