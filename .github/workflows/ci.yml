name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 2 * * *"

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1 # warnings are errors, and each version of Rust adds some

jobs:
  # Formatting, lints, documentation, and the tests of each commit.
  check:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v3 # the scripts install the servers and tools with it
      - run: .ci/run

  # Only root can create the network and PID namespaces that some tests need, so the job `check` skips these tests.
  tests-as-root:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v3
      - name: Run the tests, and fail if one is skipped
        shell: bash # with pipefail
        run: |
          sudo env "HOME=$HOME" "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" tests/run | tee "$RUNNER_TEMP/tests.log"
          if grep '^skipped' "$RUNNER_TEMP/tests.log"; then exit 1; fi

  # The parts of tests/parts.sh, as root for the tests with namespaces. The log of `new-seeds` says how to replay each finding.
  long-tests:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 60 # with the builds
    strategy:
      fail-fast: false
      matrix:
        part: [installed, redis, valkey, redis-6.2, matrix, matrix-redis, matrix-valkey, in-memory, explorations, simulator, exhaustive, new-seeds, checks, macos, package]
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo env "HOME=$HOME" "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" tests/run --all ${{ matrix.part }}

  # The Compose section of deploy/redis-cluster/README.md, with the image that compose.yaml names.
  compose:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      REDLOCK_TEST_IMAGE: official # a failed pull is an error, and not a reason for the stand-in
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - run: .ci/check compose

  # Only compiles. The command `redlock` and the tests need a Unix system, so Windows gets only the library.
  other-systems:
    if: github.event_name != 'schedule'
    strategy:
      matrix:
        include:
          - system: macos-latest
            arguments: --workspace --all-targets --all-features
          - system: windows-latest
            arguments: --features tls,blocking,serde,metrics
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - run: cargo check --locked ${{ matrix.arguments }}

  # Also every night, because vulnerabilities are found in old versions.
  known-vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny check advisories
