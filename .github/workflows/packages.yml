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
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A release has the source package of the installed glibc, and Debian drops old versions.
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 libc6-dev npm python3-venv skopeo
      - run: packaging/release --without-systemd
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages
          if-no-files-found: error
          retention-days: 7

  # Installs these files with the commands of the manual, also over the last release.
  installation:
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        arch: [x86-64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 60
    # The machines are overlays in /var/tmp, which cannot be on the container's own overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --tmpfs /run --volume /var/tmp
    env:
      SUITE: bookworm
    steps:
      # The last release is built from the git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/download-artifact@v8
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages
      - run: .ci/systemd --files target/packages installation manual-upgrade archive-upgrade

  # Both architectures in one cluster.
  mixed:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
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
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends docker-registry gh jq python3 skopeo
      - run: .ci/publish .
