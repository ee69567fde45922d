# Publishes the packages and the manual of a tag such as v1.2.3. CONTRIBUTING.md lists the settings that this needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-latest
    env:
      PROJECT_URL: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Build the packages
        run: |
          python -m pip install build
          python -m build
      - name: Check that the tag names this version
        run: ls "dist/relet-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist
      - run: make docs
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/site

  packages:
    needs: [test, build]
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write # PyPI trusts this workflow, so no token is stored.
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  manual:
    needs: packages
    runs-on: ubuntu-latest
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      id-token: write
      pages: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
