# Builds the packages for a tag such as v0.2.0, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  linux:
    strategy:
      matrix:
        arch: [amd64, arm64]
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      - run: make package ARCH=${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: linux-${{ matrix.arch }}
          path: |
            target/dist/shoal_*.deb
            target/dist/shoal-*.tar.gz
          if-no-files-found: error

  macos:
    # The licence notices come from the Linux package.
    needs: linux
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: linux-amd64
          path: linux
      - run: brew install protobuf
      - run: |
          tar -C linux --strip-components=1 -xzf linux/shoal-"${GITHUB_REF_NAME#v}"-linux-x86_64.tar.gz
          for machine in aarch64 x86_64; do
            name=shoal-${GITHUB_REF_NAME#v}-macos-$machine
            rustup target add "$machine-apple-darwin"
            cargo build --locked --release --package shoal-cli --target "$machine-apple-darwin"
            mkdir -p "$name/usr/bin"
            cp "target/$machine-apple-darwin/release/shoal" "$name/usr/bin"
            cp -R linux/usr/share "$name/usr"
            tar -czf "$name.tar.gz" "$name"
          done
          target/aarch64-apple-darwin/release/shoal stack config -c compose-examples/hello/compose.yaml
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: shoal-*.tar.gz
          if-no-files-found: error

  publish:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - working-directory: release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sed "s|@URL@|$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME|" ../packaging/install.sh >install.sh
          sha256sum shoal* install.sh >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' ./*
