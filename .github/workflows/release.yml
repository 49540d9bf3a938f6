# Builds the output of `make dist` for a tag such as v0.6.0, and publishes it as a GitHub release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        include:
          - platform: linux-amd64
            runner: ubuntu-24.04
            macos: "1"
          - platform: linux-arm64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    # The programs need the glibc that they are built with, so this is the oldest supported Debian.
    container: rust:1-bookworm
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          # The release includes the source of glibc, which Debian serves only for the current version.
          sed -i 's/^Types: deb$/& deb-src/' /etc/apt/sources.list.d/debian.sources
          apt-get update
          apt-get install -y --no-install-recommends binutils ca-certificates libc6-dev nftables python3-venv rpm
          rustup toolchain install
          rustup target add aarch64-apple-darwin
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build
        env:
          MACOS: ${{ matrix.macos }}
        run: make dist CRIU_SOURCE=1 DOWNLOAD_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - name: Install the archive
        run: sh dist/install.sh --url "file://$PWD/dist"
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.platform }}
          path: dist
          compression-level: 0
          if-no-files-found: error

  install-on-macos:
    needs: build
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: linux-amd64
      - run: sh install.sh --url "file://$PWD" --prefix "$RUNNER_TEMP/boss"

  publish:
    needs: install-on-macos
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          path: platforms
      - name: Merge and verify the checksums
        run: |
          mkdir release
          find platforms -type f ! -name SHA256SUMS -exec cp -f {} release/ \;
          find platforms -name SHA256SUMS -exec cat {} + | sort -u >release/SHA256SUMS
          env -C release sha256sum --check --strict SHA256SUMS
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" release/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Boss ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
