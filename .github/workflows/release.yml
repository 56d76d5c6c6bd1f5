name: release

# Builds, tests and keeps a native wheel for each architecture. It publishes nothing.
on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      PYTHON: python
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      # With CI=true, the default is an unoptimized build.
      - run: make wheel KVD_OPTIMIZE=2 LDFLAGS=-s
      - run: make .venv/release.stamp && .venv/bin/twine check --strict dist/*.whl
      - run: make installation WHEELS='dist/*.whl'
      - uses: actions/upload-artifact@v7
        with:
          name: wheel-${{ runner.arch }}
          path: dist/*.whl
          if-no-files-found: error
