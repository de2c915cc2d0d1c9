#!/usr/bin/env python3
"""Copies the protocol files from the repository's proto/, and generates their Python code. Needs grpcio-tools.

generate.py [DIRECTORY]    writes to DIRECTORY/cribwork; by default, to the package
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[1] / "proto"
FILES = ("cribwork/coordinator.proto", "cribwork/feed.proto")
# This check would force users onto a protobuf as new as the compiler. The tests run the oldest one that is allowed.
VERSION_CHECK = re.compile(
    r"^from google.protobuf import runtime_version .*?\n|^_runtime_version\.Validate.*?^\)\n", re.DOTALL | re.MULTILINE
)


def generate(target: Path) -> None:
    (target / "cribwork").mkdir(parents=True, exist_ok=True)
    options = [f"--proto_path={SOURCE}", f"--python_out={target}", f"--pyi_out={target}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *FILES], check=True)
    for name in FILES:
        shutil.copyfile(SOURCE / name, target / name)
        module = target / name.replace(".proto", "_pb2.py")
        module.write_text(VERSION_CHECK.sub("", module.read_text()))


if __name__ == "__main__":
    generate(Path(sys.argv[1]) if sys.argv[1:] else HERE / "src")
