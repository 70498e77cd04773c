//! Gives the tests of the groups `common` and `idunn` the features of the whole workspace. See `xtask/src/features.rs`.
