#!/usr/bin/env bash
# Packages a binary that was built from this checkout, for this machine's architecture (docs/install.md).
#   dist.sh BINARY DIRECTORY
# DEB_MAINTAINER and DEB_REVISION set those fields of the .deb, and SOURCE_DATE_EPOCH the time of all files.
set -euo pipefail
umask 022
export LC_ALL=C.UTF-8

if (($# != 2)) || ! [[ -f $1 && -x $1 && $("$(realpath "$1")" --version) =~ ^cribwork\ ([0-9][^[:space:]]*) ]]; then
  echo "dist: '${1:-}' is not a cribwork binary that runs on this machine" >&2
  echo "usage: dist.sh BINARY DIRECTORY" >&2
  exit 64
fi
version=${BASH_REMATCH[1]}
binary=$(realpath "$1")
output=$(realpath --canonicalize-missing "$2")
cd "$(dirname "$0")/.."

architecture=$(dpkg --print-architecture)
# The field needs a mail address, and the project has none.
maintainer=${DEB_MAINTAINER:-Cribwork project <packages@cribwork.invalid>}
# For dpkg, 1.0.0~rc.1 comes before 1.0.0.
deb_version=${version//-/\~}-${DEB_REVISION:-1}
name=cribwork-$version-linux-$architecture
deb=cribwork_$version-${DEB_REVISION:-1}_$architecture.deb
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Bundles the console in a copy, so that the checkout's node_modules stays as it is.
console_licences() (
  tar -C crates/console --exclude node_modules -c ui | tar -C "$work" -x
  cd "$work/ui"
  npm ci --omit=dev --ignore-scripts --no-audit --no-fund --prefer-offline --loglevel=error >&2
  node build.mjs "$work/console" >&2
  cat "$work/console/licenses.txt"
)

# stage PREFIX: the files of all packages, as they are installed below /usr/local.
stage() {
  local share=$1/share
  mkdir -p "$1/bin" "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
  strip --remove-section=.comment --remove-section=.note -o "$1/bin/cribwork" "$binary"
  chmod 755 "$1/bin/cribwork"
  "$binary" completion bash >"$share/bash-completion/completions/cribwork"
  "$binary" completion zsh >"$share/zsh/site-functions/_cribwork"
  "$binary" completion fish >"$share/fish/vendor_completions.d/cribwork.fish"
  "$binary" man "$share/man/man1"
  install -Dm644 -t "$1/lib/systemd/system" deploy/cribwork@.service
  install -Dm644 -t "$share/cribwork" deploy/cribwork.env
  install -Dm644 -t "$share/cribwork/prometheus" deploy/prometheus/{rules,prometheus}.yml
  install -Dm644 -t "$share/cribwork/grafana" deploy/grafana/cribwork.json
  find proto -name '*.proto' -exec install -Dm644 {} "$share/cribwork/{}" \;
  install -Dm644 -t "$share/doc/cribwork" LICENSE docs/*.md
  install -Dm644 -t "$share/doc/cribwork/reference" docs/reference/*.md
  install -Dm644 -t "$share/doc/cribwork/images" docs/images/*
  # In a package, these two pages are beside the guides.
  sed 's|](docs/|](|g' CHANGELOG.md >"$share/doc/cribwork/CHANGELOG.md"
  sed 's|](\.\./docs/|](|g' deploy/README.md >"$share/doc/cribwork/deployment.md"
  sed -i -e 's|\.\./CHANGELOG\.md|CHANGELOG.md|g' -e 's|\.\./deploy/README\.md|deployment.md|g' \
    "$share"/doc/cribwork/{,reference/}*.md
  console_licences | python3 deploy/notices.py >"$share/doc/cribwork/THIRD-PARTY-NOTICES"
}

# Prints the packages of the shared libraries that the binary needs. dpkg-shlibdeps expects to run in a source package.
library_packages() (
  cd "$work"
  touch debian/control
  dpkg-shlibdeps --ignore-missing-info -O debian/cribwork/usr/bin/cribwork | sed 's/^shlibs:Depends=//'
)

# build_deb PREFIX: moves the staged files to where Debian keeps them, and packs them.
build_deb() {
  local root=$work/debian/cribwork libraries
  local doc=$root/usr/share/doc/cribwork
  mkdir -p "$root"/{DEBIAN,etc/cribwork}
  mv "$1" "$root/usr"
  mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
  sed -i 's|/usr/local/|/usr/|' "$root"/usr/{lib/systemd/system/cribwork@.service,share/cribwork/prometheus/rules.yml}
  rm "$doc/LICENSE"
  install -m644 deploy/debian/copyright "$doc"
  install -Dm644 deploy/debian/lintian-overrides "$root/usr/share/lintian/overrides/cribwork"
  printf 'cribwork (%s) stable; urgency=medium\n\n  * Cribwork %s.\n\n -- %s  %s\n' "$deb_version" "$version" \
    "$maintainer" "$(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")" >"$doc/changelog.Debian"
  # Debian's policy asks for this name. The manual links to the other.
  cp "$doc/CHANGELOG.md" "$doc/changelog"
  gzip -9n "$doc"/{changelog,changelog.Debian,THIRD-PARTY-NOTICES} "$root"/usr/share/man/man1/*
  install -m755 deploy/debian/{postinst,prerm,postrm} "$root/DEBIAN"
  (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
  libraries=$(library_packages)
  cat >"$root/DEBIAN/control" <<END
Package: cribwork
Version: $deb_version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f1)
Depends: passwd${libraries:+, $libraries}
Recommends: ca-certificates
Section: database
Priority: optional
Description: distributed transactional key-value store
 Cribwork keeps keys in order, divides them into ranges, and replicates each
 range with Raft. It speaks the protocols of TiKV and etcd. One program is the
 server, its web console and the command-line client.
END
  dpkg-deb --root-owner-group --build "$root" "$work/$deb" >/dev/null
}

if [[ $(readelf --dynamic "$binary") == *librocksdb* ]]; then
  echo "dist: warning: the binary needs a shared RocksDB, so these packages work only on this machine" >&2
fi
stage "$work/$name"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" |
  gzip -n >"$work/$name.tar.gz"
build_deb "$work/$name"

mkdir -p "$output"
cd "$output"
# Older packages would make a pattern such as dist/*.deb ambiguous.
rm -f cribwork-*-linux-"$architecture".tar.gz cribwork_*_"$architecture".deb
mv "$work/$name.tar.gz" "$work/$deb" .
sha256sum "$name.tar.gz" "$deb" >SHA256SUMS
printf 'wrote %s\n' "$output"/{"$name.tar.gz","$deb",SHA256SUMS}
