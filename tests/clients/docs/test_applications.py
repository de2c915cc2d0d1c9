"""The examples in docs/applications.md."""

import re
import shutil
import subprocess

from harness.cluster import Cluster
from harness.markdown import REPOSITORY, example
from harness.process import run
from juicefs.volume import Volume

PAGE = "docs/applications.md"


def test_the_go_program_counts_its_runs(cluster: Cluster) -> None:
    module = cluster.directory / "counter"
    module.mkdir()
    (module / "main.go").write_text(example(PAGE, "package main", cluster))
    # The Go suite's module pins the version of client-go that the page tells the reader to get.
    for name in ("go.mod", "go.sum"):
        shutil.copy(REPOSITORY / "tests/clients/go" / name, module)
    (wanted,) = re.findall(r"go get (\S+)@(\S+)", example(PAGE, "go get", cluster))
    assert " ".join(wanted) in (module / "go.mod").read_text()

    subprocess.run(["go", "build", "-o", "counter", "."], cwd=module, check=True)
    for count in (1, 2):
        assert f"visits: {count}" in run([module / "counter"], cluster.directory / "counter.log").splitlines()


def test_the_juicefs_volume_stores_a_file(cluster: Cluster) -> None:
    commands = example(PAGE, "juicefs format", cluster)
    script = f'cd "$1"; juicefs() {{ command juicefs --no-agent "$@"; }}; {commands}'
    run(["bash", "-ec", script, "bash", cluster.directory], cluster.directory / "format.log")
    with Volume(cluster, prefix="myfs").client() as client:
        assert client.write("/hello", b"world")
        assert client.read("/hello") == b"world"
    assert [path.read_bytes() for path in cluster.directory.glob("objects/myfs/chunks/*/*/*")] == [b"world"]
