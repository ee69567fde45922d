# Runs the quick tests without constraints.txt, to find a library's breaking release before users do.
name: Newest libraries

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: debian:12
      options: --init --tmpfs /dev/shm:exec,size=11g # See ci.yml.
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
      - run: make test CONSTRAINTS=
