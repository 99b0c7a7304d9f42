# Builds, tests and publishes the artifacts of a version tag. See "Releasing" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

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
          - runner: ubuntu-24.04
            artifacts: archive deb image chart
          - runner: ubuntu-24.04-arm
            artifacts: archive deb image
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      # Keep in sync with `rust-version` in Cargo.toml. The distribution sets the oldest supported glibc.
      image: rust:1.95-bookworm
      # The archive test creates namespaces.
      options: --privileged --init
    env:
      # The job uses the runner's daemon. Debian's client defaults to API 1.41, which Docker 29.0 dropped.
      DOCKER_API_VERSION: "1.44"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Prepare the container
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends docker.io iproute2 redis-tools systemd
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Point the chart at the published image
        run: >-
          sed -i -E "s,(repository: |image: \")quoris,\1ghcr.io/${GITHUB_REPOSITORY,,},"
          deploy/helm/quoris/values.yaml deploy/kubernetes.yaml
      - run: make dist ARTIFACTS='${{ matrix.artifacts }}'
      - run: make test-dist
      - name: Test the Debian package and the image
        run: |
          apt-get install --yes ./target/dist/*.deb
          runuser -u quoris -- quoris-node --version | grep -F "commit ${GITHUB_SHA::12}"
          deploy/engine.sh sh -c "docker load --input target/dist/*.image.tgz &&
              docker run --rm quoris:${GITHUB_REF_NAME#v} --version"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: builds
      - name: Merge and verify the checksums
        run: |
          mkdir dist
          mv builds/*/quoris* dist
          sort -k 2 builds/*/SHA256SUMS >dist/SHA256SUMS
          cd dist && sha256sum --check --strict SHA256SUMS
      - name: Extract the release notes from the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" \
              '/^## / { gsub(/[][]/, ""); selected = ($2 == version); next } selected' CHANGELOG.md >notes.md
          test -s notes.md
          sed -Ei "s|\]\(([^):]+)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" notes.md
      - name: Push the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in x86_64 aarch64; do
              docker load --input "dist/quoris-$version-linux-$architecture.image.tgz"
              docker tag "quoris:$version" "$image-$architecture"
              docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image"-{x86_64,aarch64}
      - name: Create the release
        run: >-
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file notes.md
          --prerelease=${{ contains(github.ref_name, '-') }}
