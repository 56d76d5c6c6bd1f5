name: long

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  debian:
    name: ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: newest-deps
          - target: upgrade
          - target: compiled soak
          - target: fuzz
          - target: fuzz-planted
          - target: seeds SEEDS=5000 SEED=${{ github.run_number }}0000
          - target: delays NOT_DELAYED= SEED=${{ github.run_number }}
          - target: delays BUILD=native SEED=${{ github.run_number }}
          - target: lock-contention
          - target: not-delayed BUILD=native
          - target: large-move
          - target: large-queue
          - target: recovery
          - target: stable-leader
          - target: compiled crowd
          - target: compiled neighbors
          - target: life
            packages: iproute2
          - target: pythons
          - target: bad-network
            packages: nftables
          - target: file-systems
            packages: xfsprogs btrfs-progs
          - target: s3
            conda: seaweedfs minio-server
    container:
      image: debian:12
      options: --privileged --init --shm-size=1g
    steps:
      - name: Install the prerequisites
        run: |
          apt-get update
          apt-get install --no-install-recommends -y ${{ matrix.packages }} \
            build-essential ca-certificates curl git openssl procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # make upgrade runs the previous release
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-root-path: /opt/conda
          environment-name: tools
          create-args: -c conda-forge python=3.15 nodejs=26 ${{ matrix.conda }}
      - run: PATH="$PATH:/opt/conda/envs/tools/bin" make ${{ matrix.target }} KVD_OPTIMIZE=2
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: findings-${{ strategy.job-index }}
          path: |
            build/fuzz
            bench/results
          if-no-files-found: ignore

  # These targets start containers of their own, so they run directly on the machine.
  machine:
    name: ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: release installation WHEELS=dist/*/*.whl packages-debian12 packages-debian13
          - target: fresh
          - target: memory-limit
          - target: disk-budget
          - target: kubernetes ELECTION_TIMEOUT=5000
          - target: helm-values ELECTION_TIMEOUT=5000
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Install the prerequisites
        run: |
          sudo apt-get update
          sudo apt-get install -y buildah containernetworking-plugins \
            debian-archive-keyring debootstrap dnsmasq-base mmdebstrap
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: tools
          create-args: >-
            -c conda-forge python=3.15 nodejs=26 kubernetes-helm seaweedfs
            kubernetes-client=1.34 kubernetes-node=1.34 kubernetes-server=1.34
      - run: sudo env CI=true PATH="$MAMBA_ROOT_PREFIX/envs/tools/bin:$PATH" make ${{ matrix.target }}
