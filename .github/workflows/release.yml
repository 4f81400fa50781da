# See "Releases" in CONTRIBUTING.md. A run that is started by hand tests, but publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.event_name }}-${{ github.ref }}

env:
  # No context names the host's container registry, so other hosts must set the variable.
  REGISTRY: ${{ github.server_url == 'https://github.com' && 'ghcr.io' || vars.COORD_REGISTRY }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - if: github.event_name == 'push'
        run: deploy/release.sh check "$GITHUB_REF_NAME"

  ci:
    needs: check
    uses: ./.github/workflows/ci.yml

  wheels:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        build: [compiled]
        python: ["3.11", "3.12", "3.13", "3.14"]
        include:
          - {build: plain, python: "3.11"}
    # The image installs one of these wheels, so they are built with its C library.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, so git would refuse to read it as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: deploy/release.sh ${{ matrix.build }}-wheel
      - uses: actions/upload-artifact@v7
        with:
          name: wheel-${{ matrix.build }}-${{ matrix.python }}
          path: build/release
          if-no-files-found: error
          overwrite: true

  image-and-chart:
    needs: wheels
    runs-on: ubuntu-24.04 # It has docker, helm, kind and kubectl.
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: wheel-*
          merge-multiple: true
          path: build/release
      - run: deploy/release.sh image
      - run: kind create cluster --wait 5m
      - run: kind load image-archive build/release/image.tar
      - run: deploy/release.sh chart kind-kind
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: build/release
          if-no-files-found: error
          overwrite: true

  # Only this job may write. It builds nothing and installs no dependency.
  publish:
    if: github.event_name == 'push'
    needs: [ci, image-and-chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: build/release
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login "${REGISTRY:?}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          deploy/release.sh publish "$GITHUB_REF_NAME"
