# Builds and tries the files of a release, every night and for a tag. It publishes nothing.
name: Packages

on: workflow_call

permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 python3-venv
      - run: packaging/release --without-systemd
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages
          retention-days: 7

  # Both architectures in one cluster.
  mixed:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 jq qemu-user
      - run: for archive in packages-*/*.tar.gz; do tar --extract --file "$archive"; done
      - run: .ci/mixed quorumd-*-linux-x86_64 quorumd-*-linux-aarch64

  # Publishes these files to a mock of GitHub and a registry on loopback.
  rehearsal:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends docker-registry gh jq python3 skopeo
      - run: .ci/publish .
