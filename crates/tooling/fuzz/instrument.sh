#!/bin/sh
# The RUSTC_WORKSPACE_WRAPPER of `cargo xtask fuzz`. It adds coverage instrumentation to the crates that hold parsers.
# RUSTFLAGS would also instrument, and therefore rebuild, every third-party crate.
# Cargo does not track this file. After a change, touch the `lib.rs` of the affected crates.

case "$CARGO_CRATE_NAME" in
    # Optimising the other crates costs more build time than a run of a few minutes saves.
    api_values | cel | checked_json | node_api | oci) opt_level=1 ;;
    apimachinery | atproto | backup | cultmesh | fuzz | images | ingress_relay | market_protocol | remote_disks) opt_level=0 ;;
    *) exec "$@" ;;
esac

exec "$@" -Copt-level="$opt_level" -Cdebug-assertions=on -Clto=off \
    -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares
