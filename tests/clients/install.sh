#!/usr/bin/env bash
# Installs what the client tests need into CLIENTS_CACHE (see env.sh). A second run takes a few seconds.
#   install.sh python|juicefs|go|ycsb|java|docs|backup|feed|tls|lint...
#
# A toolchain that is already on PATH is used as it is. A missing one comes from conda-forge if micromamba is there,
# and otherwise from Debian's packages, which needs root.
set -euo pipefail
# shellcheck source=tests/clients/env.sh
. "$(dirname "$0")/env.sh"

readonly go_minimum=1.25.12

has_python() { "${PYTHON:-python3.11}" -c 'import ensurepip, sys; sys.exit(sys.version_info[:2] != (3, 11))'; }
has_java() { javac --release 17 --version && mvn --version; }
has_openssl() { [[ $(openssl version) =~ ^OpenSSL\ [3-9] ]]; }
has_shellcheck() { shellcheck --version; }
has_go() {
  local version
  version=$(go env GOVERSION) && printf '%s\n' "$go_minimum" "${version#go}" | sort --version-sort --check=quiet
}

# provide TOOL DESCRIPTION CONDA_PACKAGES DEBIAN_PACKAGES: installs TOOL unless has_TOOL succeeds.
provide() {
  local tool=$1 description=$2 conda debian
  read -ra conda <<<"$3"
  read -ra debian <<<"$4"
  "has_$tool" &>/dev/null && return
  echo "install: $description is missing" >&2
  if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$CLIENTS_CACHE/$tool" --override-channels -c conda-forge "${conda[@]}" >&2
  elif ((EUID == 0)) && command -v apt-get >/dev/null; then
    apt-get update -q >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${debian[@]}" >&2
  fi
  hash -r
  if ! "has_$tool" &>/dev/null; then
    echo "install: put $description on PATH, or install micromamba and run this again" >&2
    exit 1
  fi
}

pip_install() {
  "$CLIENTS_CACHE/venv/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: "$@" >&2
}

install_python() {
  if ! "$CLIENTS_CACHE/venv/bin/python" -c 'import pip' 2>/dev/null; then
    rm -rf "$CLIENTS_CACHE/venv"
    PATH=$CLIENTS_CACHE/python/bin:$PATH
    provide python "Python 3.11" "python=3.11.13" "python3.11 python3.11-venv"
    "${PYTHON:-python3.11}" -m venv "$CLIENTS_CACHE/venv"
  fi
  pip_install --requirement "$clients/requirements.txt"
}

install_juicefs() { pip_install --require-hashes --requirement "$clients/juicefs/requirements.txt"; }

install_go() { provide go "Go $go_minimum or newer" "go-nocgo=1.26.3" "golang-go"; }

install_ycsb() {
  install_go
  go -C "$clients/ycsb" build -o "$CLIENTS_CACHE/bin/ycsb" .
}

install_java() {
  local jars=$CLIENTS_CACHE/jars classes=$CLIENTS_CACHE/classes
  provide java "JDK 17 or newer with Maven" "openjdk=17 maven=3.9.9" "default-jdk-headless maven"
  if ! cmp --silent "$clients/java/pom.xml" "$jars/pom.xml"; then
    rm -rf "$jars"
    mvn --batch-mode --quiet --strict-checksums --file "$clients/java/pom.xml" \
      -Dmaven.repo.local="$CLIENTS_CACHE/maven" -DoutputDirectory="$jars" dependency:copy-dependencies >&2
    cp "$clients/java/pom.xml" "$jars/"
  fi
  rm -rf "$classes"
  javac --release 17 -Xlint:all -Werror -cp "$jars/*" -d "$classes" "$clients"/java/*.java
}

install_docs() {
  install_go
  install_juicefs
}

install_backup() {
  install_juicefs
  pip_install --requirement "$clients/backup/requirements.txt"
}

install_feed() { pip_install --requirement "$clients/backup/requirements.txt"; }

install_tls() {
  install_go
  install_juicefs
  provide openssl "OpenSSL 3 or newer" "openssl=3" "openssl"
  go -C "$clients/go" build -o "$CLIENTS_CACHE/bin/tlsprobe-2026" ./tlsprobe
  go -C "$clients/go" build -modfile v207.mod -tags v207 -o "$CLIENTS_CACHE/bin/tlsprobe-v207" ./tlsprobe
}

install_lint() {
  install_go
  provide shellcheck ShellCheck "shellcheck=0.11.0" "shellcheck"
  pip_install --requirement "$clients/requirements-lint.txt"
}

mkdir -p "$CLIENTS_CACHE"
install_python
for part in "$@"; do
  case $part in
    python) ;;
    juicefs | go | ycsb | java | docs | backup | feed | tls | lint) "install_$part" ;;
    *)
      echo "usage: $0 python|juicefs|go|ycsb|java|docs|backup|feed|tls|lint..." >&2
      exit 64
      ;;
  esac
done
