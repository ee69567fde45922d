name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 100
    container:
      image: debian:12 # .ci/run installs Debian's packages, as root.
      # The tests kill processes whose children an init must reap. They keep their files in /dev/shm if it has 10 GiB
      # free and can run programs, which --shm-size would not allow. Only the space in use takes memory.
      options: --init --tmpfs /dev/shm:exec,size=11g
    steps:
      - name: Install Python and PostgreSQL
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get update
          apt-get install --yes ca-certificates curl git make postgresql procps python3 python3-dev python3-venv tzdata
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The upgrade tests run earlier releases from the history.
          persist-credentials: false
      - run: .ci/run

  macos:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make --keep-going demo check test PYTHON=python3.11
