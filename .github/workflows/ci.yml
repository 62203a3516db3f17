name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        step: [static, user, sdist, properties, slow, compiled, readme]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0  # the upgrade tests check out earlier releases
      - uses: ./.github/actions/step
        with:
          step: ${{ matrix.step }}
  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: ./.github/actions/loopback
      - run: python3 -m venv .venv && .venv/bin/pip install -c tests/constraints.txt '.[test]' && .venv/bin/python -m pytest
