"""The tarball and the .deb."""

import re
import shutil
from pathlib import Path

import pytest

from packages.commands import NIGHTLY, ROOT, ROOT_PATH, UNSHARE, binary, check_demo, nightly, output


def package(directory: Path, revision: int) -> Path:
    # Compression takes most of the time.
    env = {"DEB_REVISION": str(revision), "DPKG_DEB_COMPRESSOR_TYPE": "xz" if NIGHTLY else "none"}
    output(ROOT / "deploy/dist.sh", binary(), directory, env=env, timeout=900)
    return only(directory, "*.deb")


def only(directory: Path, pattern: str) -> Path:
    (found,) = directory.glob(pattern)
    return found


@pytest.fixture(scope="module")
def deb(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return package(tmp_path_factory.mktemp("dist"), 1)


@pytest.fixture(scope="module")
def unpacked(deb: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("tarball")
    output("tar", "--strip-components=1", "-xzf", only(deb.parent, "*.tar.gz"), cwd=directory)
    return directory


def test_the_sums_cover_both_packages(deb: Path) -> None:
    checked = output("sha256sum", "--check", "SHA256SUMS", cwd=deb.parent, env={"LC_ALL": "C"})
    assert checked.splitlines() == [f"{only(deb.parent, '*.tar.gz').name}: OK", f"{deb.name}: OK"]


def test_the_tarball_is_complete_and_stripped(unpacked: Path) -> None:
    assert output(unpacked / "bin/cribwork", "--version") == output(binary(), "--version")
    assert not re.search(r"\.symtab|\.debug_line", output("readelf", "--sections", unpacked / "bin/cribwork"))
    for path, text in {
        "lib/systemd/system/cribwork@.service": "ExecStart=/usr/local/bin/cribwork start",
        "share/bash-completion/completions/cribwork": "complete -F",
        "share/zsh/site-functions/_cribwork": "#compdef cribwork",
        "share/fish/vendor_completions.d/cribwork.fish": "complete -c cribwork",
        "share/man/man1/cribwork.1": ".TH cribwork 1",
        "share/cribwork/cribwork.env": "CRIBWORK_JOIN=",
        "share/cribwork/prometheus/rules.yml": "alert:",
        "share/cribwork/grafana/cribwork.json": '"panels"',
        "share/doc/cribwork/LICENSE": "Apache License",
    }.items():
        assert text in (unpacked / path).read_text(), path


def test_the_tarball_has_every_proto_file(unpacked: Path) -> None:
    def files(directory: Path) -> dict[Path, bytes]:
        return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*.proto")}

    assert files(unpacked / "share/cribwork/proto") == files(ROOT / "proto") != {}


def check_links(prefix: Path, installed_at: str) -> None:
    """Check that the unit and the alert rules refer only to pages of the same package."""
    for path in "lib/systemd/system/cribwork@.service", "share/cribwork/prometheus/rules.yml":
        links = re.findall(r"\b(?:file|https?):/[^\s#]+", (prefix / path).read_text())
        assert links, path
        for link in links:
            page = Path(re.sub(r"^file:(//)?", "", link))
            assert (prefix / page.relative_to(installed_at)).is_file(), link


def test_the_tarball_has_the_pages_that_its_files_refer_to(unpacked: Path) -> None:
    check_links(unpacked, "/usr/local")


def test_the_changelog_and_the_manual_link_to_each_other(unpacked: Path) -> None:
    for name in "CHANGELOG.md", "upgrades.md", "reference/compatibility.md":
        page = unpacked / "share/doc/cribwork" / name
        links = re.findall(r"\]\(([^)#]+)", page.read_text())
        checked = [link for link in links if "CHANGELOG.md" in (name, Path(link).name)]
        assert checked, name
        assert [link for link in checked if not (page.parent / link).is_file()] == [], name


def test_the_manual_links_to_the_steps_for_systemd(unpacked: Path) -> None:
    manual = unpacked / "share/doc/cribwork"
    assert "](deployment.md#tls)" in (manual / "install.md").read_text()
    assert [page.name for page in manual.rglob("*.md") if "deploy/README.md" in page.read_text()] == []
    links = re.findall(r"\]\(([^)#]+\.md)", (manual / "deployment.md").read_text())
    assert links
    assert [link for link in links if not (manual / link).is_file()] == []


def test_the_notices_cover_rust_c_and_javascript(unpacked: Path) -> None:
    notices = (unpacked / "share/doc/cribwork/THIRD-PARTY-NOTICES").read_text()
    for expected in "\nopenraft ", "Tokio Contributors", "The LevelDB Authors", "LZ4 Library", "\npreact ", "\nuplot ":
        assert expected in notices
    assert "\nturmoil " not in notices, "only the simulator uses it"


def test_the_deb_has_debians_paths_and_dependencies(deb: Path, tmp_path: Path) -> None:
    output("dpkg-deb", "--extract", deb, tmp_path)
    assert output(tmp_path / "usr/bin/cribwork", "--version") == output(binary(), "--version")
    assert "ExecStart=/usr/bin/cribwork start" in only(tmp_path, "**/cribwork@.service").read_text()
    assert (tmp_path / "usr/share/zsh/vendor-completions/_cribwork").is_file()
    assert (tmp_path / "usr/share/cribwork/proto/cribwork/coordinator.proto").is_file()
    assert (tmp_path / "usr/share/doc/cribwork/changelog.gz").is_file()
    check_links(tmp_path / "usr", "/usr")
    assert "libc6 (>= " in output("dpkg-deb", "--field", deb, "Depends")


@pytest.mark.parametrize("program", ["missing", "/bin/true"])
def test_another_program_is_not_packaged(program: str, tmp_path: Path) -> None:
    assert "not a cribwork binary" in output(ROOT / "deploy/dist.sh", program, "dist", cwd=tmp_path, status=64)
    assert not (tmp_path / "dist").exists()


@nightly
def test_lintian(deb: Path) -> None:
    output("lintian", "--fail-on=error,warning", deb, timeout=900)


@nightly
def test_the_tarball_runs_the_demo(unpacked: Path, tmp_path: Path) -> None:
    check_demo(unpacked / "bin/cribwork", tmp_path)


def write(root: Path, path: str, content: bytes) -> None:
    target = root / path.lstrip("/")
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_bytes(content)
    target.chmod(0o755)


def create_root(root: Path) -> None:
    """Create a system with just the programs that the package's scripts need. Its systemd only records calls."""
    for name in "sh", "rm", "getent", "groupadd", "useradd":
        program = shutil.which(name, path=ROOT_PATH["PATH"])
        assert program, name
        write(root, f"bin/{name}", Path(program).read_bytes())
        for library in re.findall(r"/\S+", output("ldd", program)):
            write(root, library, Path(library).read_bytes())
    for name in "systemctl", "deb-systemd-invoke":
        write(root, f"bin/{name}", b'#!/bin/sh\necho "$@" >>/calls\n')
    for path in "dev/null", "etc/passwd", "etc/group", "var/lib/dpkg/status":
        write(root, path, b"")
    (root / "run/systemd/system").mkdir(parents=True)


@nightly
def test_install_upgrade_and_purge_keep_the_data(deb: Path, tmp_path: Path) -> None:
    root = tmp_path / "root"
    create_root(root)

    def dpkg(*arguments: str | Path) -> list[str]:
        """Run dpkg, whose scripts run in a chroot, and return their calls to systemd."""
        write(root, "calls", b"")
        options = [f"--root={root}", f"--log={tmp_path}/dpkg.log", "--force-depends"]
        output(*UNSHARE, "dpkg", *options, *arguments, env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"})
        return (root / "calls").read_text().splitlines()

    assert dpkg("--install", deb) == ["--system daemon-reload"]
    user = (root / "etc/passwd").read_text()
    assert re.fullmatch(r"cribwork:.*:/var/lib/cribwork:/usr/sbin/nologin\n", user)
    check_demo(root / "usr/bin/cribwork", tmp_path)
    kept = ["var/lib/cribwork/main/CURRENT", "etc/cribwork/main.env", "etc/cribwork/certs/node.key"]
    for path in kept:
        write(root, path, path.encode())

    assert dpkg("--install", package(tmp_path / "next", 2)) == ["--system daemon-reload"]
    assert re.search(r"^Version: .*-2$", (root / "var/lib/dpkg/status").read_text(), re.MULTILINE)

    assert dpkg("--purge", "cribwork") == ["stop cribwork@*.service", "--system daemon-reload"]
    assert not (root / "usr/bin/cribwork").exists()
    assert [(root / path).read_text() for path in kept] == kept
    assert (root / "etc/passwd").read_text() == user
