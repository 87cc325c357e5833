name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        parts: [quick manual simulation released containers fleet, system, docker hosts nat histories fuzz, wireguard-go, image platforms, boot, kernel, kubernetes, vagrant]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Each night repeats all parts, with other seeds.
      - run: rm -rf tests/all/passed
      - run: sudo WEAVEMESH_FIRST_SEED=$((GITHUB_RUN_NUMBER * 100000)) WEAVEMESH_VM_CACHE="$RUNNER_TEMP/guest-kernel" make test-all PARTS='${{ matrix.parts }}'
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.parts }}
          path: build/test-all
  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make audit
