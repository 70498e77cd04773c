//! Gives the tests of the groups above `common` the features of the whole workspace. See `xtask/src/features.rs`.
