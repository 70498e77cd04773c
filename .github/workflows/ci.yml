# Runs the README's test command, and builds the packages. See docs/internals/releasing.md.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # Pinned, because a new version of clippy can fail the checks.
  RUST_VERSION: "1.100"
  NODE_VERSION: "26"

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Free disk space for the build
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/hostedtoolcache
      - name: Allow the user namespaces that confine VMs
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/setup-node@v4
        with:
          node-version: ${{ env.NODE_VERSION }}
      # The tests need Debian's packages, and root for namespaces, mounts and /dev/kvm.
      - name: cargo xtask test
        run: |
          docker run --rm --init --privileged --env CI --volume "$PWD:/src" --volume /tmp --workdir /src \
            --volume "$(dirname "$(dirname "$(command -v node)")"):/opt/node:ro" "rust:$RUST_VERSION-bookworm" sh -ec '
              cp -a /opt/node/bin /opt/node/include /opt/node/lib /usr/local
              git config --global --add safe.directory /src
              rustup component add clippy rustfmt
              cargo xtask test'

  # xtask runs only on Linux, so the next job packs these executables.
  client:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-15, target: aarch64-apple-darwin, program: socialweb }
          - { runner: macos-15-intel, target: x86_64-apple-darwin, program: socialweb }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc, program: socialweb.exe }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      # The client must run without the Visual C++ redistributable.
      CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS: -C target-feature=+crt-static
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUST_VERSION" --profile minimal --no-self-update
      - run: cargo "+$RUST_VERSION" build --release --locked --package socialweb --target ${{ matrix.target }}
      - run: target/${{ matrix.target }}/release/${{ matrix.program }} --version
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/${{ matrix.target }}/release/${{ matrix.program }}
          if-no-files-found: error

  packages:
    needs: client
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: "*64-*"
          path: target/prebuilt
      # The packages need at least the glibc of the host that builds them, which is Debian 12 here.
      - name: cargo xtask dist
        run: |
          docker run --rm --init --env CI --volume "$PWD:/src" --workdir /src "rust:$RUST_VERSION-bookworm" sh -ec '
            rustup target add aarch64-unknown-linux-gnu
            cargo xtask dist
            for directory in target/prebuilt/*; do
              cargo xtask dist --client --target "$(basename "$directory")" --prebuilt "$directory"/socialweb*
            done'
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist
          if-no-files-found: error
