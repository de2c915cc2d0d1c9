#!/usr/bin/env bash
# Copies the protocol files from the repository's proto/, and generates their Go code. It needs Python's grpcio-tools.
#   generate.sh [DIRECTORY]    where to write; by default, beside this script
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
source=$here/../../../proto target=${1:-$here}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

mkdir -p "$target/cribwork"
cp "$source"/cribwork/{coordinator,feed}.proto "$target/cribwork/"
go -C "$here" build -o "$scratch/" google.golang.org/protobuf/cmd/protoc-gen-go
python3 -m grpc_tools.protoc --proto_path="$source" --plugin="$scratch/protoc-gen-go" --go_out="$target" \
  --go_opt=module=cribwork.invalid/cribwork.git/clients/go/proto cribwork/{coordinator,feed}.proto
