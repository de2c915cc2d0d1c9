"""fsck, gc, dump and destroy on volumes where one page of a scan is far larger than 16 MiB.

JuiceFS asks for about 10,000 rows a page, whatever their size. The tests of a volume share it, and destroy is the last.
"""

import base64
import json
import random
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

import pytest
import tikv

from harness.cluster import Cluster, running_cluster
from harness.wait import PATIENCE
from juicefs.volume import NAME, Volume

BLOCK = 4 << 20
DIRECTORIES = 8
CHUNKS = f"{NAME}/chunks/".encode()


@dataclass(frozen=True)
class Tree:
    """The files of a volume. Each file is one slice and one object."""

    files: int
    file_size: int
    note_size: int

    @property
    def size(self) -> int:
        return self.files * self.file_size

    def paths(self) -> list[str]:
        return [f"/d{n % DIRECTORIES}/f{n}" for n in range(self.files)]

    def content(self, path: str) -> bytes:
        return random.Random(path).randbytes(self.file_size)

    def note(self, path: str) -> str:
        return random.Random(f"note {path}").randbytes(self.note_size // 2).hex()


TREES = {
    # In base64, a note of 6,000 bytes makes an extended attribute of 8 kB.
    "attributes": Tree(files=2200, file_size=100, note_size=6000),
    "objects": Tree(files=50, file_size=BLOCK, note_size=0),
}


@pytest.fixture(scope="module", params=TREES)
def tree(request: pytest.FixtureRequest) -> Tree:
    return TREES[request.param]


@pytest.fixture(scope="module")
def cluster(tree: Tree, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with all metadata in one range and all objects in another, because a page ends where its range ends."""
    with running_cluster(tmp_path_factory.mktemp(f"large{tree.files}-")) as started:
        started.ask("config", "set", "split_size", "256MiB")
        started.split(NAME.encode())
        yield started


@pytest.fixture(scope="module")
def volume(tree: Tree, cluster: Cluster) -> Volume:
    volume = Volume(cluster)
    volume.format("tikv")
    with volume.client() as client, ThreadPoolExecutor(16 if tree.file_size < BLOCK else 2) as pool:

        def create(path: str) -> None:
            assert client.write(path, tree.content(path))
            if tree.note_size:
                client.set_note(path, tree.note(path))

        for n in range(DIRECTORIES):
            assert client.mkdir(f"/d{n}")
        list(pool.map(create, tree.paths()))
    return volume


@pytest.fixture
def objects(cluster: Cluster) -> Iterator[tikv.RawClient]:
    """A view of the objects that does not depend on JuiceFS."""
    with tikv.RawClient(list(cluster.addresses.values()), timeout=PATIENCE) as client:
        yield client


def numbers(pattern: str, output: str) -> tuple[int, ...]:
    found = re.search(pattern, output)
    assert found, f"no {pattern!r} in: {output[-2000:]}"
    return tuple(map(int, found.groups()))


def dumped_files(entry: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    if entry["attr"]["type"] == "regular":
        yield path, entry
    for name, child in entry.get("entries", {}).items():
        yield from dumped_files(child, f"{path}/{name}")


def dumped_note(entry: Any) -> str:
    if "xattrs" not in entry:
        return ""
    (attribute,) = entry["xattrs"]
    value = unquote(attribute["value"])
    assert len(value) >= 8000
    (stored,) = json.loads(value)
    return base64.b64decode(stored["property"]["InnerXML"]).decode()


def test_fsck_finds_every_block(tree: Tree, volume: Volume) -> None:
    output = volume.run("fsck", volume.url)
    assert numbers(r"Found (\d+) blocks \((\d+) bytes\)", output) == (tree.files, tree.size)
    assert numbers(r"Used by (\d+) slices \((\d+) bytes\)", output) == (tree.files, tree.size)


def test_fsck_names_the_file_of_a_lost_block(tree: Tree, volume: Volume, objects: tikv.RawClient) -> None:
    ((key, block),) = objects.scan(prefix=CHUNKS, limit=1, reverse=True)
    objects.delete(key)
    try:
        output = volume.run("fsck", volume.url, status=1)
    finally:
        objects.put(key, block)
    assert numbers(r"(\d+) objects are lost \((\d+) bytes\), (\d+) broken files", output) == (1, tree.file_size, 1)
    (broken,) = re.findall(r"^ +\d+: (/\S+)", output, re.MULTILINE)
    assert tree.content(broken) == block


def test_gc_deletes_the_leaked_object_only(tree: Tree, volume: Volume, objects: tikv.RawClient) -> None:
    used = list(objects.scan_keys(prefix=CHUNKS))
    assert len(used) == tree.files
    objects.put(CHUNKS + b"0/999/999999_0_6", b"leaked")
    # gc skips new objects, and JuiceFS's TiKV store gives every object the time of the listing.
    output = volume.run("gc", "--delete", volume.url, env={"JFS_GC_SKIPPEDTIME": "-86400"})
    assert numbers(r"scanned (\d+) objects, (\d+) valid", output) == (tree.files + 1, tree.files)
    assert numbers(r"(\d+) leaked \((\d+) bytes\)", output) == (1, len(b"leaked"))
    assert list(objects.scan_keys(prefix=CHUNKS)) == used


@pytest.mark.parametrize("options", [[], ["--fast"]], ids=["plain", "fast"])
def test_dump_holds_every_file(tree: Tree, cluster: Cluster, volume: Volume, options: list[str]) -> None:
    dump = cluster.directory / f"dump{len(options)}.json"
    volume.run("dump", *options, volume.url, dump)
    files = dict(dumped_files(json.loads(dump.read_bytes())["FSTree"]))
    assert files.keys() == set(tree.paths())
    assert {entry["attr"]["length"] for entry in files.values()} == {tree.file_size}
    assert [path for path, entry in files.items() if dumped_note(entry) != tree.note(path)] == []


def test_a_loaded_dump_serves_every_file(tree: Tree, cluster: Cluster, volume: Volume) -> None:
    dump = cluster.directory / "dump.bin"
    volume.run("dump", "--binary", volume.url, dump)
    copy = Volume(cluster, prefix="copy")
    copy.run("load", "--binary", copy.url, dump)
    with copy.client() as client, ThreadPoolExecutor(4) as pool:
        intact = pool.map(lambda path: client.read(path) == tree.content(path), tree.paths())
        assert [path for path, same in zip(tree.paths(), intact, strict=True) if not same] == []


def test_destroy_leaves_nothing(tree: Tree, cluster: Cluster, volume: Volume, objects: tikv.RawClient) -> None:
    def metadata() -> Any:
        start = volume.key_prefix.hex()
        return cluster.ask("txn", "scan", f"0x{start}", f"0x{start}ff", "--limit", 1)

    stored = len(list(objects.scan_keys()))
    assert stored >= tree.files
    assert metadata() != []
    # --force, because the sessions of the stopped clients have not expired.
    output = volume.run("destroy", "--force", volume.url, volume.uuid())
    assert list(objects.scan_keys()) == []
    assert numbers(r"Deleted (\d+) objects", output) == (stored,)
    assert metadata() == []
