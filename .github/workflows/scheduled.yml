# The tests that take too long for every commit.
name: Scheduled

on:
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# An explicit bash has `pipefail`.
defaults:
  run:
    shell: bash

jobs:
  everything:
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      QUORUMD_NIGHTLY: "1"
      QUORUMD_SKIP_PORTABLE: "1"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run

  released:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # As root on Debian, the scripts install the programs that the tests need.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      # The released tests are built from the git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/released
      # The names of the files contain colons, which an artifact does not allow.
      - if: failure()
        run: tail --verbose --lines=100 target/released/*/failures/*

  availability:
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 100
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      QUORUMD_FAULTS_SECONDS: "3600"
      QUORUMD_FAULTS_SEED: ${{ github.run_number }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 python3
      - run: >-
          cargo test --locked --profile sim --features faults --test daemon long_250_pods --
          --ignored
      - run: >-
          cargo test --locked --profile sim --features faults --test faults services_stay_up --
          --ignored --nocapture
      # A run that passes with an inconclusive round leaves its files too.
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: availability-${{ matrix.arch }}
          path: target/tmp/availability-*
          if-no-files-found: ignore
          retention-days: 7

  # The instructions and allocations of each request, in the packaged build.
  work:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 python3 valgrind
      - run: python3 -B benches/work --check

  # The files of a release. The jobs `systemd` and `kernel` install them.
  packages:
    uses: ./.github/workflows/packages.yml

  # Builds the last release once, for all groups that upgrade from it.
  previous:
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 60
    container: rust:1.95-bookworm
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - id: list
        run: |
          groups=$(.ci/systemd --list | sed 's/ .*//; s/.*/"&"/' | paste -sd ,)
          echo "groups=[$groups]" >>"$GITHUB_OUTPUT"
      - run: cp "$(tests/systemd/released-package)" released.deb
      - uses: actions/upload-artifact@v7
        with:
          name: previous-${{ matrix.arch }}
          path: released.deb
          retention-days: 3

  systemd:
    needs: [packages, previous]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
        suite: [bookworm, trixie]
        group: ${{ fromJSON(needs.previous.outputs.groups) }}
    # The machines are overlays in /var/tmp, which cannot be on the container's own overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --tmpfs /run --volume /var/tmp
    env:
      SUITE: ${{ matrix.suite }}
      GROUP: ${{ matrix.group }}
      QUORUMD_RELEASED_DEB: target/previous/released.deb
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/download-artifact@v8
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages
      - uses: actions/download-artifact@v8
        with:
          name: previous-${{ matrix.arch }}
          path: target/previous
      - run: .ci/systemd --files target/packages "$GROUP"

  kernel:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # QEMU runs from an overlay in /var/tmp, which cannot be on the container's own overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /var/tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/download-artifact@v8
        with:
          name: packages-x86-64
          path: target/packages
      - run: .ci/kernel --package target/packages/*.deb
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: kernel-journals
          path: target/kernel
          retention-days: 7
