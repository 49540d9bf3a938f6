# Runs the release check for a tag such as v0.6.0, and publishes the packages that it has tested as a GitHub release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  CRIU_SOURCE: "1"
  DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}

jobs:
  # The check needs root, an idle machine, and more time than a hosted runner may take. docs/contribute/releasing.md
  # lists what this runner needs.
  release-check:
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: 1440
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The check builds the last release.
          fetch-depth: 0
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # Each commit has its own results, so that its packages have its manual, and a rerun of the job resumes.
      - name: Build and test the packages
        run: |
          results=$HOME/.cache/boss/releases/$GITHUB_SHA
          make release-check MACOS=1 RESULTS="$results"
          cp -r "$results/dist" dist
      - uses: actions/upload-artifact@v5
        with:
          name: linux-amd64
          path: dist
          compression-level: 0
          if-no-files-found: error

  # The release check needs x86-64, so these packages are only installed.
  build-arm64:
    runs-on: ubuntu-24.04-arm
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
      - name: Build
        run: make dist
      - name: Install the archive
        run: sh dist/install.sh --url "file://$PWD/dist"
      - uses: actions/upload-artifact@v5
        with:
          name: linux-arm64
          path: dist
          compression-level: 0
          if-no-files-found: error

  install-on-macos:
    needs: release-check
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: linux-amd64
      - run: sh install.sh --url "file://$PWD" --prefix "$RUNNER_TEMP/boss"

  publish:
    needs: [build-arm64, install-on-macos]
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
            --prerelease="$([[ $GITHUB_REF_NAME == *-* ]] && echo true || echo false)" \
            --title "Boss ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
