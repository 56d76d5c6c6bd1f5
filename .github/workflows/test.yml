name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # CI runs on Debian 12, because it compares kvd with that release's etcd 3.4.
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: debian:12
      # The tests create network namespaces, kill process trees and run Chromium.
      options: --privileged --init --shm-size=1g
    steps:
      - name: Install the prerequisites
        run: |
          apt-get update
          apt-get install --no-install-recommends -y \
            build-essential ca-certificates git openssl procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-root-path: /opt/conda
          environment-name: tools
          create-args: -c conda-forge python=3.15 nodejs=26
      - run: PATH="$PATH:/opt/conda/envs/tools/bin" .ci/run

  # Checks that make test works without root.
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make test PYTHON=python
      # A separate environment shows whether the docs extra is complete.
      - run: make docs PYTHON=python VENV="$RUNNER_TEMP/docs"
