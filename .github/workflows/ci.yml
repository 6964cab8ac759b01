name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        steps: # of .ci/steps.py
          - test lint types docs newest
          - sanitize-short compatibility suites-short
          - test-slow
          - faults-short slice outages-short
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: debian:12
      options: --privileged --init # tests mount file systems and make network namespaces
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends bzip2 ca-certificates git make
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests build earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --system --add safe.directory '*' # the checkout does not belong to root
      - run: .ci/run ${{ matrix.steps }} clean-checkout

  client:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: PYTHON=python sh .ci/client.sh # `make test-client`, for systems without make
        shell: bash
