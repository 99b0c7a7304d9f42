#!/usr/bin/env bash
# Builds a Debian package with quoris-node, cluster-cli, man pages, shell completions, the systemd units
# and their configuration in /etc/quoris.
#
#   deploy/debian.sh [PROFILE]     cargo profile (default: release)
#   apt install ./target/quoris_VERSION_ARCHITECTURE.deb
#
# Set QUORIS_BIN_DIR to use prebuilt binaries.
set -euo pipefail
cd "$(dirname "$0")/.."

profile=${1:-release}
bin_dir=${QUORIS_BIN_DIR:-}
if [ -z "$bin_dir" ]; then
    .ci/dashboard
    cargo build --profile "$profile" --locked -p quoris-server -p quoris-cluster-cli
    bin_dir=target/$([ "$profile" = dev ] && echo debug || echo "$profile")
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
cli=$bin_dir/cluster-cli
# The output starts with "quoris-node 0.1.0".
version=$("$bin_dir/quoris-node" --version | cut -d ' ' -f 2)
architecture=$(dpkg --print-architecture)

install -D -m 755 -s -t "$root/usr/bin" "$bin_dir/quoris-node" "$cli"
install -D -m 640 deploy/quoris.conf "$root/etc/quoris/quoris.conf"
install -D -m 600 deploy/backup.env "$root/etc/quoris/backup.env"
install -D -m 644 LICENSE "$root/usr/share/doc/quoris/copyright"
install -D -m 644 CHANGELOG.md "$root/usr/share/doc/quoris/changelog"
for page in docs/*.md docs/{getting-started,concepts,operations,reference}/*.md; do
    install -D -m 644 "$page" "$root/usr/share/doc/quoris/${page#docs/}"
done
# Drop each unit's header comment, which describes manual installation.
mkdir -p "$root/lib/systemd/system"
for unit in quoris.service quoris-backup.service quoris-backup.timer; do
    sed -e '1,/^$/d' -e 's|/usr/local/bin|/usr/bin|' "deploy/$unit" >"$root/lib/systemd/system/$unit"
done

man=$root/usr/share/man
mkdir -p "$man/man1" "$man/man8"
"$cli" man "$man/man1" >/dev/null
{
    echo ".TH quoris-node 8 \"\" \"quoris $version\""
    printf '.SH NAME\nquoris-node \\- a node of a Redis-compatible cluster\n.SH DESCRIPTION\n.nf\n'
    "$bin_dir/quoris-node" --help | sed -e 's/\\/\\e/g' -e "s/^[.']/\\\\\&&/" -e 's/-/\\-/g'
    printf '.fi\n.SH SEE ALSO\ncluster-cli(1), /etc/quoris/quoris.conf\n'
} >"$man/man8/quoris-node.8"
gzip -9n "$man"/man?/* "$root/usr/share/doc/quoris/changelog"

completions() {
    mkdir -p "$root/usr/share/$(dirname "$2")"
    "$cli" completions "$1" >"$root/usr/share/$2"
}
completions bash bash-completion/completions/cluster-cli
completions zsh zsh/vendor-completions/_cluster-cli
completions fish fish/vendor_completions.d/cluster-cli.fish

# dpkg-shlibdeps looks for a source package's control file.
mkdir -p "$work/debian" "$root/DEBIAN"
printf 'Source: quoris\n\nPackage: quoris\nArchitecture: any\n' >"$work/debian/control"
depends=$(cd "$work" && dpkg-shlibdeps -O root/usr/bin/* 2>/dev/null | sed 's/^shlibs:Depends=//')

cat >"$root/DEBIAN/control" <<END
Package: quoris
Version: $version
Architecture: $architecture
Maintainer: The Quoris maintainers <maintainers@localhost>
Installed-Size: $(du -sk "$root" | cut -f 1)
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

package=target/quoris_${version}_$architecture.deb
mkdir -p target
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package: $(du -h "$package" | cut -f 1)"
