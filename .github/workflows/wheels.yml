# Builds the distributions. For a tag, it attaches them to the release. Nothing goes to an index.
name: Wheels
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  compiled:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
        python: [cp315]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install cibuildwheel==4.4.0
      - uses: ./.github/actions/loopback
      # Its settings, and the test of each wheel, are in pyproject.toml.
      - run: python -m cibuildwheel --output-dir dist
        env:
          CIBW_BUILD: ${{ matrix.python }}-*
      - uses: actions/upload-artifact@v7
        with:
          name: compiled-${{ matrix.python }}-${{ matrix.runner }}
          path: dist
          if-no-files-found: error
  pure:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      # Builds the source distribution, and the wheel from that.
      - run: python -m pip install build && python -m build
      - run: python -m pip install -c tests/constraints.txt dist/*-py3-none-any.whl && raftkv --version
      - uses: actions/upload-artifact@v7
        with:
          name: pure-and-source
          path: dist
          if-no-files-found: error
  chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      # The runner has Helm.
      - run: helm package cluster-configs/helm --destination dist
      - uses: actions/upload-artifact@v7
        with:
          name: chart
          path: dist
          if-no-files-found: error
  release:
    if: github.ref_type == 'tag'
    needs: [compiled, pure, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      TAG: ${{ github.ref_name }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - name: The package and the chart have the tag's version
        run: ls "dist/raftkv-${TAG#v}.tar.gz" "dist/raftkv-${TAG#v}.tgz"
      # A new release stays a draft, until a maintainer has written its notes.
      - run: gh release view "$TAG" || gh release create "$TAG" --verify-tag --draft --notes ""
      - run: gh release upload "$TAG" dist/* --clobber
