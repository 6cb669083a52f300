# Publishes a release: see "Making a release" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  # A wrong tag fails here, before the long builds.
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: packaging/check-tag "$GITHUB_REF_NAME"

  packages:
    needs: tag
    uses: ./.github/workflows/packages.yml

  # Only this job has credentials, and it runs no code from crates or Python packages.
  publish:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    # The same versions of gh and skopeo as in the rehearsal.
    container: rust:1.95-bookworm
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends gh jq skopeo
      - run: packaging/publish "$GITHUB_REF_NAME" packages-x86-64 packages-arm64
        env:
          GH_REPO: ${{ github.server_url }}/${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
