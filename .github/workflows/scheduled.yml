# .ci/schedule.txt says which suites run on which day, and why some never do.
name: Scheduled

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      suites:
        description: today, all, a day (mon ... sun), or the name of a suite
        default: today

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.due.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/scheduled check
      - id: due
        env:
          WANTED: ${{ inputs.suites || 'today' }}
        run: |
          suites=$(.ci/scheduled due "$WANTED")
          echo "suites=$suites" >>"$GITHUB_OUTPUT"

  suite:
    name: ${{ matrix.suite }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.plan.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # The suites install packages of Debian 12, and create namespaces and cgroups. Browsers need shared memory.
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 2g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `make mixed` builds the previous release from the history.
          fetch-depth: 0
      - name: Let root read the repository, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest,cargo-deny
      - if: matrix.suite == 'apps-check' || matrix.suite == 'image-check'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Get Pen's test suite
        if: matrix.suite == 'pen-suite'
        uses: actions/checkout@v4
        with:
          repository: UlricE/pen
          ref: 2c09b7a82122836ee26e6c7e6a141d0b44b724a6
          path: target/pen
          persist-credentials: false
      - run: .ci/scheduled run "$WANTED"
        env:
          WANTED: ${{ matrix.suite }}
          PEN_SUITE: target/pen/testsuite.sh
      - name: Keep the logs of failed and flaky runs
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.suite }}
          path: |
            target/test-runs
            target/chaos
            target/compare
            target/settings
            target/*-check/*.log
            target/kernels/*/console.log
          if-no-files-found: ignore
