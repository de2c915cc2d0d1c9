# Publishes the packages, the image and the chart of a tag such as v0.1.0. A manual run builds and checks them only.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        if: github.event_name == 'push'
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -Fx "appVersion: ${GITHUB_REF_NAME#v}" deploy/helm/cribwork/Chart.yaml
      - name: Build on Debian 12, the oldest supported system
        env:
          DEB_MAINTAINER: ${{ vars.DEB_MAINTAINER }}
        run: |
          docker build --file deploy/Dockerfile --target toolchain --tag toolchain .
          docker run --rm --volume "$PWD:/src" --workdir /src --env DEB_MAINTAINER --env CRIBWORK_COMMIT="$GITHUB_SHA" \
            --env SOURCE_DATE_EPOCH="$(git log -1 --format=%ct)" toolchain make dist
      - name: Install, run and lint the .deb
        run: |
          docker run --rm --volume "$PWD/dist:/dist:ro" debian:bookworm sh -ec '
            apt-get update
            apt-get install -y --no-install-recommends /dist/*.deb
            cribwork demo
            apt-get install -y --no-install-recommends lintian
            lintian --fail-on error,warning /dist/*.deb'
      - name: Build the image from the tarball, and run it
        run: |
          docker build --file deploy/Dockerfile --build-arg TARBALL=dist --tag "cribwork:$ARCH" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm --read-only --tmpfs /tmp "cribwork:$ARCH" demo
          docker save --output "image-$ARCH.tar" "cribwork:$ARCH"
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.arch }}
          path: |
            dist/cribwork*
            image-*.tar
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          merge-multiple: true
      - name: Package the chart, with this repository's image as its default
        run: |
          sed -i "s|^  repository: .*|  repository: ghcr.io/${GITHUB_REPOSITORY,,}|" deploy/helm/cribwork/values.yaml
          helm lint --strict deploy/helm/cribwork
          helm package --destination dist deploy/helm/cribwork
      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "cribwork:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Draft the release
        working-directory: dist
        run: |
          sha256sum cribwork* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes cribwork* SHA256SUMS
