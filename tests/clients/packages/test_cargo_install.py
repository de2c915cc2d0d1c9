"""`cargo install` of the checked-out commit. It is a full release build; -k 'not cargo_install' leaves it out."""

from pathlib import Path

from packages.commands import ROOT, check_demo, nightly, output

# What the Makefile sets and a user does not have. The compiler cache stays.
UNSET = [f"--unset={name}" for name in ("RUSTFLAGS", "ROCKSDB_LIB_DIR", "ROCKSDB_STATIC", "CARGO_TARGET_DIR")]


@nightly
def test_cargo_install_from_git(tmp_path: Path) -> None:
    install = ["cargo", "install", "--git", ROOT.as_uri(), "--locked", "cribwork-cli", f"--root={tmp_path}"]
    output("env", *UNSET, "CRIBWORK_REQUIRE_CONSOLE=1", *install, cwd=tmp_path, timeout=3 * 3600)
    check_demo(tmp_path / "bin/cribwork", tmp_path)
