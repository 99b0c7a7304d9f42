#!/usr/bin/env bash
# A step of deploy/dist.sh: builds the Debian package from the output of deploy/stage.sh.
#
#   deploy/debian.sh STAGE VERSION OUTPUT_DIR
set -euo pipefail
cd "$(dirname "$0")/.."

stage=${1:?to build the package, run make dist ARTIFACTS=deb} version=$2 output_dir=$3
architecture=$(dpkg --print-architecture)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
doc=$root/usr/share/doc/quoris

mkdir -p "$root/usr"
cp -a "$stage"/{bin,share} "$root/usr"
cp -a "$stage"/{etc,lib} "$root"
sed -i 's|/usr/local/bin|/usr/bin|' "$root"/lib/systemd/system/*
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
mv "$doc"/{LICENSE,copyright}
mv "$doc"/{CHANGELOG.md,changelog}
gzip -9n "$root"/usr/share/man/man?/* "$doc/changelog"

# dpkg-shlibdeps looks for a source package's control file.
mkdir -p "$work/debian" "$root/DEBIAN"
printf 'Source: quoris\n\nPackage: quoris\nArchitecture: any\n' >"$work/debian/control"
depends=$(cd "$work" && dpkg-shlibdeps -O root/usr/bin/* 2>/dev/null | sed 's/^shlibs:Depends=//')

# With a tilde, a release candidate sorts before its release.
debian_version=${version/-/\~}
# Unlike du, this does not depend on the file system.
size_kib=$(($(find "$root" -type f -exec cat {} + | wc -c) / 1024))

cat >"$root/DEBIAN/control" <<END
Package: quoris
Version: $debian_version
Architecture: $architecture
Maintainer: The Quoris maintainers <maintainers@localhost>
Installed-Size: $size_kib
Depends: $depends, passwd
Recommends: ca-certificates
Section: database
Priority: optional
Description: Redis-compatible cluster that loses no acknowledged write
 A sharded data-structure server for unmodified Redis clients. Each shard
 replicates its writes with Raft and fails over in under a second.
 .
 The service refuses clients from other machines until a password is set.
END
printf '%s\n' /etc/quoris/quoris.conf /etc/quoris/backup.env >"$root/DEBIAN/conffiles"
install -m 755 -t "$root/DEBIAN" deploy/debian/*

dpkg-deb --root-owner-group --build "$root" "$output_dir/quoris_${version}_$architecture.deb" >/dev/null
