#!/usr/bin/env bash
# Builds the release artifacts for this machine's architecture. Replaces target/dist.
#
#   deploy/dist.sh [archive|deb|chart|image]...     (default: all)
#
# Set QUORIS_BIN_DIR to use prebuilt binaries. The same commit and binaries give the same archive and Debian package,
# byte for byte. SHA256SUMS is written last, so it exists only if every selected artifact was built.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
export LC_ALL=C
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

fail() {
    echo "dist: $1" >&2
    exit 1
}

build_archive() {
    tar --create --directory "$work" --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
        --owner=0 --group=0 --numeric-owner "$name" | gzip -n >"$dist/$name.tar.gz"
}

build_deb() {
    deploy/debian.sh "$stage" "$version" "$dist"
}

build_chart() {
    # This also installs helm in target/helm, if needed.
    deploy/check.sh
    PATH="$PATH:$PWD/target/helm/bin" helm package deploy/helm/quoris \
        --version "$version" --app-version "$version" --destination "$dist"
}

build_image() {
    QUORIS_BIN_DIR=$stage/bin deploy/rootfs.sh
    install -D -m 644 -t deploy/rootfs/system/usr/share/doc/quoris "$stage"/share/doc/quoris/{LICENSE,THIRD-PARTY-*}
    # One command, because a temporary daemon discards its images when it exits.
    deploy/engine.sh sh -c "docker build --tag quoris:$version deploy/rootfs >&2 && docker save quoris:$version" |
        gzip -n >"$dist/$name.image.tgz"
}

[ $# != 0 ] || set -- archive deb chart image
for artifact; do
    case $artifact in
    archive | deb | chart) ;;
    image)
        deploy/engine.sh true || fail "the image requires Docker; to omit it, run make dist ARTIFACTS='archive deb chart'"
        ;;
    *) fail "unknown artifact $artifact; expected archive, deb, chart or image" ;;
    esac
done
.ci/tools deny

architecture=$(uname -m)
bin_dir=${QUORIS_BIN_DIR:-target/pgo/bin}
[ -n "${QUORIS_BIN_DIR:-}" ] || deploy/optimize.sh

version=$("$bin_dir/quoris-node" --version | cut -d ' ' -f 2)
name=quoris-$version-linux-$architecture
dist=target/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
stage=$work/$name

rm -rf "$dist"
mkdir -p "$dist"
deploy/stage.sh "$bin_dir" "$version" "$stage"
for artifact; do "build_$artifact"; done
(cd "$dist" && sha256sum quoris* >SHA256SUMS)
du -h "$dist"/*
