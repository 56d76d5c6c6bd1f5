name: release

# Builds, tests and keeps a native wheel for each Python and architecture. It publishes nothing.
on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.15"]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      PYTHON: python${{ matrix.python }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      # With CI=true, the default is an unoptimized build.
      - run: make wheel KVD_OPTIMIZE=2 LDFLAGS=-s
      - run: make .venv/release.stamp && .venv/bin/twine check --strict dist/*.whl
      - run: make installation WHEELS='dist/*.whl'
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.python }}-${{ runner.arch }}
          path: dist/*.whl
          if-no-files-found: error
