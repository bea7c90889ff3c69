name: CI

on:
  push:
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # The tests need Debian's packages, and make namespaces and mounts.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      - if: github.ref_type == 'tag'
        run: packaging/release
        env:
          SOURCE_COMMIT: ${{ github.sha }}
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files/
