# See RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  versions:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/artifacts --tag "$GITHUB_REF_NAME" --print image

  checks:
    needs: versions
    uses: ./.github/workflows/checks.yml

  linux:
    needs: versions
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      # A binary from the runner itself could need a newer C library than Debian 12 has.
      image: rust:1-bookworm
      # Buildah creates namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .github/scripts/install-tools binary
      - run: scripts/artifacts --tag "$GITHUB_REF_NAME" --out target/upload binary deb image
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/upload

  macos:
    needs: versions
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/artifacts --tag "$GITHUB_REF_NAME" --out target/upload binary
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/upload

  packages:
    needs: versions
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: scripts/artifacts --tag "$GITHUB_REF_NAME" --out target/upload crates wheel npm chart site
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/upload

  publish:
    needs: [checks, linux, macos, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/download-artifact@v4
        with:
          path: target/upload
          merge-multiple: true
      - run: scripts/artifacts --tag "$GITHUB_REF_NAME" --out target/upload checksums
      - run: scripts/publish --dry-run target/upload
      - id: image
        run: echo "registry=$(scripts/artifacts --print image | cut -d/ -f1)" >>"$GITHUB_OUTPUT"
      # Buildah and Helm read Docker's credentials.
      - uses: docker/login-action@v3
        with:
          registry: ${{ steps.image.outputs.registry }}
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: scripts/publish target/upload image chart github
        env:
          GH_TOKEN: ${{ github.token }}
      - run: scripts/publish target/upload crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
      - run: scripts/publish target/upload wheel
        env:
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
      - run: scripts/publish target/upload npm
        env:
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
