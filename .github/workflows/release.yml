name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          - architecture: amd64
            runner: ubuntu-24.04
          - architecture: arm64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Packages that are built on Debian 12 also run on Debian 13.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Let root read the repository, because the version names its commit
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: cygnet-${{ github.ref_name }}-${{ matrix.architecture }}
          path: target/dist
          if-no-files-found: error
