# Hosted CI. Every job only calls `make`, so that it can be repeated on any Debian machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: "0"

jobs:
  make:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        # Every change runs the first list. The slow checks run weekly and on request, with the day's seeds.
        target: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["lint", "demo test", "test-hosts", "manual"]' || '["test-all", "test-release", "deny advisories", "fuzz"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.95-bookworm
      # The host tests create namespaces, cgroups and overlay mounts, which cannot be on the container's own overlay.
      # The runner's Docker, whose socket every container job has, mounts the projects of the comparison with Compose from /srv.
      options: --privileged --cgroupns=host --init --volume /tmp --volume /var/tmp --volume /var/lib --volume /srv:/srv
    env:
      # `make test-all` compares new projects with Docker Compose on the runner's own Docker.
      SHOAL_COMPOSE_PEER: env
    steps:
      - uses: actions/checkout@v4
        with:
          # cargo cannot install from a shallow clone.
          fetch-depth: 0
          persist-credentials: false
      # Some test tools come only from conda-forge, and a test whose tool is missing fails in CI.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # The runner's user owns the checkout, and the job runs as root.
      - run: git config --global --add safe.directory '*'
      - run: make --keep-going ${{ matrix.target }}
      # A seed does not fix timing, so keep the commands and logs of the random operator's failed rounds.
      - if: failure() && matrix.target == 'test-all'
        uses: actions/upload-artifact@v4
        with:
          name: explore
          path: target/explore
          if-no-files-found: ignore
