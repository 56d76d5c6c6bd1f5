name: nightly

on:
  schedule:
    - cron: "17 0 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 180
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
      - run: PATH="$PATH:/opt/conda/envs/tools/bin" make test-all
