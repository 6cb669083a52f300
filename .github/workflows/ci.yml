name: CI

on:
  push:
    branches: [main]
  pull_request:
  # New security advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 90
    # As root on Debian, `.ci/run` installs the programs that the tests need. The tests create
    # namespaces and mount file systems, and leave orphaned processes for init to reap.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      QUORUMD_REQUIRE_ADVISORIES: "1"
      QUORUMD_SKIP_PORTABLE: ${{ matrix.arch == 'arm64' && '1' || '' }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      # The checkout belongs to another user, and the seeds of the tests follow from the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
      - if: matrix.arch == 'x86-64'
        uses: actions/upload-artifact@v7
        with:
          name: manual
          path: target/site
          include-hidden-files: true
