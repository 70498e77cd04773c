#!/bin/sh
# Replaces rustdoc in `cargo test --doc`, and documents the crate instead of testing it.
#
# `cargo doc` would type-check all dependencies again. `cargo test --doc` passes the libraries that the tests have built.
set -eu
for argument do
    shift
    [ "$argument" = --test ] || set -- "$@" "$argument"
done
exec rustdoc "$@" --out-dir "$CARGO_TARGET_DIR/doc-check" -D warnings -A rustdoc::private-intra-doc-links
