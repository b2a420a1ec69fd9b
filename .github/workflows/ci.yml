name: ci
on:
  push:
  pull_request:
  # The daily run uses the full tier.
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

jobs:
  test:
    # This image has chromium and its driver. Otherwise `.ci/deps` would get Ubuntu's snaps, which
    # cannot use the temporary folders of the tests.
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build the released programs from their commits.
          fetch-depth: 0
      # The version is `rust-version` of Cargo.toml. A newer clippy could fail an unchanged commit.
      - run: |
          rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
          rustup default 1.100.1
      # The version is `engines.node` of tests/lint/package.json.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      # `.ci/deps` installs Kubernetes with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The tests make loop devices and network namespaces. The PATH of sudo lacks cargo, npm and
      # micromamba.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ github.event_name == 'schedule' && 'full' || 'core' }}
      # The cache is pruned and saved without root.
      - if: always()
        run: sudo chown -R "$(id -u):$(id -g)" . ~/.cargo

  licenses:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --locked --all-features
          command: check licenses bans sources
