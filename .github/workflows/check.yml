# What a change must pass, as CONTRIBUTING.md describes it.
#
# Actions are pinned by commit; the comment names its tag.
name: check

on:
  pull_request:
  push:
    branches: [main]
  # release.yml runs it before it publishes anything.
  workflow_call:

permissions: {}

concurrency:
  group: check-${{ github.ref }}
  # Only the newest commit of a branch counts.
  cancel-in-progress: true

jobs:
  check:
    name: Run the checks and tests on ${{ matrix.architecture }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - architecture: x86_64
            runner: ubuntu-24.04
          # The other steps do not depend on the processor.
          - architecture: aarch64
            runner: ubuntu-24.04-arm
            programs-only: 1
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
          rustup default "$rust"
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - name: Run the checks and tests
        env:
          # Ubuntu's package of Chromium is a snap, which cannot read the folders of a test.
          CHROMIUM: google-chrome
          # Ubuntu has no firefox-esr, but the runner's image has a Firefox that is not a snap.
          FIREFOX: firefox
          PROGRAMS_ONLY: ${{ matrix.programs-only }}
          SLOW_TESTS: 1
        run: .ci/run
