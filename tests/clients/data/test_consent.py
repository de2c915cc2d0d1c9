"""The rule for commands that delete or replace data: the dry run, the question, scripts, and empty sources."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from data.commands import Cli
from harness import rpc
from harness.cluster import running_cluster
from harness.etcd import EtcdCluster, Etcdctl, Gateway, running_etcd_cluster
from harness.process import Process
from harness.terminal import at_terminal
from harness.wait import wait_for
from tls.secure import issue

REFERENCE = Path(__file__).parents[3] / "docs/reference/commands.md"
ROWS = {b"a/1": b"old", b"a/2": b"old", b"b": b"old"}
EMPTY_SOURCE = "CW-CLI-EMPTY-SOURCE"


class Site:
    """A node with an etcd port."""

    def __init__(self, node: EtcdCluster) -> None:
        self.node, self.cli, self.etcd = node, Cli(node.endpoints), Gateway(node.etcd())

    def hold(self, api: str, pairs: dict[bytes, bytes]) -> None:
        self.cli(api, "delete", "--all")
        if pairs:
            self.cli.fill(api, pairs)

    def empty_namespace(self) -> None:
        self.etcd.call("kv/deleterange", key="AA==", range_end="AA==")

    def snapshot(self, file: Path) -> Path:
        Etcdctl(self.node.etcd())("snapshot", "save", file)
        return file

    def names(self, *words: str) -> list[str]:
        return [it["name"] for it in self.cli.json(*words)]


@pytest.fixture(scope="module")
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Site, Site]]:
    with (
        running_etcd_cluster(tmp_path_factory.mktemp("ours"), stores=[1]) as ours,
        running_etcd_cluster(tmp_path_factory.mktemp("theirs"), stores=[1]) as theirs,
    ):
        yield Site(ours), Site(theirs)


@dataclass
class Case:
    """A command that would destroy something, what it says about that, and whether that is still there."""

    words: list[str | Path]
    says: str
    is_intact: Callable[[], object]


def delete_keys(line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    api = line.split()[0]
    ours.hold(api, ROWS)
    return Case(["a/"], r"delete 2 \w+ keys in \[a/, a0\)", lambda: ours.cli.pairs(api) == ROWS)


def abort_transaction(_line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    address, key = ours.node.addresses[1], b"held"
    ts = rpc.timestamp(address, ours.cli.json("status")["cluster_id"])
    request = rpc.kvrpcpb.PessimisticLockRequest(
        mutations=[{"op": "PessimisticLock", "key": key}], primary_lock=key, start_version=ts, for_update_ts=ts
    )
    request.lock_ttl = 600_000
    request.context.CopyFrom(rpc.kvrpcpb.Context(**rpc.context(ours.node.range_of(key))))
    with rpc.connect(address) as channel:
        rpc.unary(channel, "/tikvpb.Tikv/KvPessimisticLock", request, rpc.kvrpcpb.PessimisticLockResponse)
    return Case(
        [str(ts)],
        rf"transaction {ts} \(1 lock, owner: 127\.",
        lambda: ours.cli.json("txn", "show", str(ts), "--key=held")["locked"],
    )


def import_keys(line: str, ours: Site, _theirs: Site, work: Path) -> Case:
    api = line.split()[0]
    ours.hold(api, ROWS)
    (work / "rows.csv").write_text("key,value\nb,new\n")
    return Case([work / "rows.csv"], r"1 row would be|among 3 \w+ keys", lambda: ours.cli.pairs(api) == ROWS)


def copy_keys(line: str, ours: Site, theirs: Site, work: Path) -> Case:
    source, target = (theirs, ours) if "import" in line else (ours, theirs)
    source.hold("txn", {b"b": b"new", b"c": b"new"})
    target.hold("txn", ROWS)
    return Case(
        [theirs.node.endpoints, "--state", work / "state"],
        r"(?s)delete 2 transactional keys.*replace 1 transactional key\b",
        lambda: target.cli.pairs("txn") == ROWS and not (work / "state").exists(),
    )


def delete_keyspace(_line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    ours.cli("keyspace", "create", "shop")
    ours.cli("--keyspace=shop", "kv", "put", "a", "1")
    return Case(["shop"], r"(?s)keyspace shop.*delete 1 raw key\b", lambda: "shop" in ours.names("keyspace", "list"))


def delete_account(line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    kind = line.split()[0]
    ours.cli(kind, "create", "app")
    return Case(["app"], f"delete {kind} app", lambda: "app" in ours.names(kind, "list"))


def drop_cursor(line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    ours.cli("feed", "follow", "--cursor=indexer", "--reset", "--prefix=a/", "--until=now")
    return Case(
        ["--cursor=indexer", "--until=now"] if "follow" in line else ["indexer"],
        "delete cursor indexer",
        lambda: any(
            (it["name"], it["spans"][0]["start_hex"]) == ("indexer", "612f") for it in ours.cli.json("feed", "cursors")
        ),
    )


def empty_namespace(line: str, ours: Site, theirs: Site, work: Path) -> Case:
    ours.empty_namespace()
    ours.etcd.put("precious", "1")
    theirs.etcd.put("other", "1")
    words: list[str | Path] = ["default"]
    if "--from" in line:
        words = [theirs.node.etcd().urls]
    elif "import" in line:
        words = [theirs.snapshot(work / "snapshot.db")]
    elif "restore" in line:
        theirs.cli("backup", "create", work / "backup", "--no-cursor")
        words = [work / "backup", "--namespace=default"]
    return Case(words, "delete 1 key and 0 leases of etcd namespace default", lambda: ours.etcd.get("precious"))


def delete_etcd_users(_line: str, ours: Site, _theirs: Site, _work: Path) -> Case:
    ours.cli("etcd", "users", "default", "--own")
    ours.etcd.call("auth/role/add", name="reader")
    return Case(["default"], "delete the users and roles", lambda: ours.cli.json("etcd", "users", "default")["roles"])


def replace_records(line: str, ours: Site, _theirs: Site, work: Path) -> Case:
    ours.cli("role", "create", "saved")
    ours.cli("config", "reset", "repair_after")
    ours.cli("backup", "create", work / "backup", "--no-cursor")
    words: list[str | Path] = [work / "backup", "--prefix=unused/"]
    if "--security" in line:
        ours.cli("role", "create", "later")
        return Case(words, "replace all users", lambda: "later" in ours.names("role", "list"))
    changed = ours.cli.json("config", "set", "repair_after", "77m")
    return Case(words, "of setting repair_after", lambda: ours.cli.json("config", "get", "repair_after") == changed)


def cancel(_line: str, ours: Site, theirs: Site, work: Path) -> Case:
    def is_unfinished() -> bool:
        return any(it["importing"] for it in ours.cli.json("etcd", "list"))

    theirs.etcd.put("slow", "x" * 10_000)
    theirs.cli("backup", "create", work / "backup", "--no-cursor")
    words = ["restore", str(work / "backup"), "--namespace=default", "--replace", "--rate-limit=1B"]
    with Process(ours.cli.command(*words), work / "restore.log"):
        wait_for("the restore to begin", is_unfinished)
    return Case([], "delete the unfinished", is_unfinished)


def prune(_line: str, ours: Site, _theirs: Site, work: Path) -> Case:
    for _ in range(2):
        ours.cli("backup", "create", work / "backup", "--no-cursor", "--prefix=a/")
    return Case(
        [work / "backup"], "delete:? backup 1", lambda: len(ours.cli.json("backup", "list", work / "backup")) > 1
    )


CASES = {
    "kv delete --prefix": delete_keys,
    "txn delete --prefix": delete_keys,
    "txn abort": abort_transaction,
    "kv import": import_keys,
    "txn import": import_keys,
    "tikv import --txn --replace --from": copy_keys,
    "tikv export --txn --replace --to": copy_keys,
    "keyspace delete": delete_keyspace,
    "etcd delete": empty_namespace,
    "etcd import --replace": empty_namespace,
    "etcd import --replace --from": empty_namespace,
    "etcd import --cancel": cancel,
    "etcd users --delete": delete_etcd_users,
    "restore --replace": empty_namespace,
    "restore --security=replace": replace_records,
    "restore --settings=replace": replace_records,
    "restore --cancel": cancel,
    "backup prune --keep=1": prune,
    "feed delete-cursor": drop_cursor,
    "feed follow --reset": drop_cursor,
    "user delete": delete_account,
    "role delete": delete_account,
}


def test_every_command_with_the_flag_is_tested() -> None:
    sections = re.split(r"^#+ cribwork ", REFERENCE.read_text(), flags=re.MULTILINE)
    documented = {it.partition("\n")[0] for it in sections if "\n- `--yes`" in it}
    assert documented == {line.partition(" --")[0] for line in CASES} | {"store recover"}


@pytest.mark.parametrize("line", CASES)
def test_the_rule(line: str, sites: tuple[Site, Site], tmp_path_factory: pytest.TempPathFactory) -> None:
    cli = sites[0].cli

    def prepared() -> tuple[Case, list[str | Path]]:
        case = CASES[line](line, *sites, tmp_path_factory.mktemp("work"))
        return case, [*line.split(), *case.words]

    case, words = prepared()
    dry = cli.run(*words, "--dry-run", "--yes")
    assert re.search(case.says, (dry.stdout + dry.stderr).decode())
    assert cli.json(*words, "--dry-run")["dry_run"]
    status, shown = at_terminal(cli.command(*words), b"n\n")
    assert (status, "CW-CLI-DECLINED" in shown) == (1, True)
    assert re.search(case.says, shown)
    assert case.is_intact()
    assert at_terminal(cli.command(*words), b"y\n")[0] == 0
    assert not case.is_intact()

    case, words = prepared()
    assert at_terminal(cli.command(*words, "--yes"))[0] == 0
    assert not case.is_intact()

    case, words = prepared()
    if line == "keyspace delete":
        assert "--yes" in cli.stderr(64, *words)
        words.append("--yes")
    script = cli.run(*words)
    assert re.search(b"deleting|deleted|replacing|written", script.stdout + script.stderr)
    assert not case.is_intact()


def test_a_recovery_asks_at_a_terminal_and_needs_the_flag_in_a_script(tmp_path: Path) -> None:
    with running_cluster(tmp_path) as cluster:
        cli = Cli(cluster.endpoints)
    store, copy = tmp_path / "node3", shutil.copytree(tmp_path / "node3", tmp_path / "copy")
    former = cli.json("store", "show", store)["cluster_id"]
    for flags in ([], ["--dry-run", "--yes"]):
        assert not cli.json("store", "recover", store, *flags)["written"]
    status, shown = at_terminal(cli.command("store", "recover", store), b"n\n")
    assert (status, "MAY BE LOST" in shown) == (1, True)
    assert cli.json("store", "show", store)["cluster_id"] == former
    assert at_terminal(cli.command("store", "recover", store), b"y\n")[0] == 0
    assert at_terminal(cli.command("store", "recover", copy, "--yes"))[0] == 0
    assert former not in {cli.json("store", "show", it)["cluster_id"] for it in (store, copy)}


def test_only_a_whole_terminal_is_asked_and_only_about_a_loss(cli: Cli) -> None:
    everything = cli.command("kv", "delete", "--all")
    cli.fill("kv", ROWS)
    for answer in (b"\n", b"\x04"):
        status, shown = at_terminal(everything, answer)
        assert (status, f"In the cluster at {cli.endpoints}, " in shown) == (1, True)
    assert cli.json("kv", "delete", "b", "--dry-run")["changes"] == [{"action": "delete", "what": "key b", "keys": 1}]
    assert cli.pairs("kv") == ROWS
    assert at_terminal(cli.command("kv", "delete", "b")) == (0, "")
    assert at_terminal(cli.command("kv", "delete", "--prefix", "unused/")) == (0, "")
    for piped in ("stdin", "stderr"):
        cli.fill("kv", ROWS)
        assert at_terminal(everything, piped=piped)[0] == 0
        assert not cli.pairs("kv")


def test_prune_asks_again_about_a_backup_that_became_due(sites: tuple[Site, Site], tmp_path: Path) -> None:
    cli, url = sites[0].cli, prune("", *sites, tmp_path).words[0]
    status, shown = at_terminal(
        cli.command("backup", "prune", url, "--keep=1"),
        b"y\n",
        b"n\n",
        meanwhile=lambda: cli("backup", "create", url, "--no-cursor", "--prefix=a/"),
    )
    assert (status, "delete backups 1 to 2" in shown, len(cli.json("backup", "list", url))) == (1, True, 3)


def check_empty_source(cli: Cli, words: list[Any], is_intact: Callable[[], object]) -> None:
    for flags in ([], ["--yes"], ["--dry-run"]):
        assert EMPTY_SOURCE in cli.stderr(1, *words, *flags)
    assert is_intact()
    cli(*words, "--allow-empty")
    assert not is_intact()
    # An empty target has nothing to lose.
    cli(*words)


@pytest.mark.parametrize("direction", ["import --from", "export --to"])
@pytest.mark.parametrize(("api", "flag"), [("txn", "--txn"), ("kv", "--raw")])
def test_a_forgotten_keyspace_empties_no_cluster(
    direction: str, api: str, flag: str, sites: tuple[Site, Site], tmp_path: Path
) -> None:
    ours, theirs = sites
    inside = ["--keyspace=DEFAULT", api]
    words = ["tikv", *direction.split(), theirs.node.endpoints, flag, "--tikv-keyspace=DEFAULT", "--replace"]
    words += ["--state", str(tmp_path / "state")]
    if "export" in direction:
        ours.hold(api, {})
        theirs.cli(*inside, "put", "a", "1")
        check_empty_source(ours.cli, words, lambda: theirs.cli.json(*inside, "scan"))
    else:
        theirs.cli(*inside, "delete", "--all")
        ours.hold(api, ROWS)
        check_empty_source(ours.cli, words, lambda: ours.cli.pairs(api))


@pytest.mark.parametrize("source", ["file", "etcd", "backup", "increment"])
def test_an_empty_source_empties_no_namespace(source: str, sites: tuple[Site, Site], tmp_path: Path) -> None:
    ours, theirs = sites
    theirs.etcd.put("gone", "1")
    if source == "increment":
        theirs.cli("backup", "create", tmp_path / "backup")
    theirs.empty_namespace()
    theirs.cli("backup", "create", tmp_path / "backup")
    ours.etcd.put("precious", "1")
    words = {
        "file": ["etcd", "import", str(theirs.snapshot(tmp_path / "empty.db"))],
        "etcd": ["etcd", "import", "--from", theirs.node.etcd().urls],
    }.get(source, ["restore", str(tmp_path / "backup"), "--namespace=default"])
    check_empty_source(ours.cli, [*words, "--replace"], lambda: ours.etcd.get("precious"))


def test_a_backup_without_users_deletes_no_users(tmp_path: Path) -> None:
    certs = issue(tmp_path / "certs")
    with running_etcd_cluster(tmp_path, certs, stores=[1]) as node:
        node.ask("config", "set", "tls", "required")
        node.ask("backup", "create", tmp_path / "backup", "--no-cursor")
        node.ask("user", "create", "app")
        restore = ["restore", tmp_path / "backup", "--prefix=unused/", "--security=replace", "--certs-dir", certs]
        check_empty_source(Cli(node.endpoints), restore, lambda: node.ask("user", "list"))


@pytest.mark.parametrize("name", ["rows.jsonl", "rows.json", "rows.csv.gz", "rows.jsonl.zst"])
def test_an_empty_export_replaces_no_rows(name: str, cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / name
    cli.fill("kv", {b"a": b""})
    cli("kv", "export", "--file", file)
    saved = file.read_bytes()
    words: list[str | Path] = ["kv", "export", "--prefix", "typo", "--file", file]
    assert EMPTY_SOURCE in cli.stderr(1, *words)
    assert (file.read_bytes(), list(tmp_path.iterdir())) == (saved, [file])
    cli(*words, "--allow-empty")
    assert file.read_bytes() != saved
    cli(*words)


def test_a_bump_keeps_revisions_from_repeating(sites: tuple[Site, Site], tmp_path: Path) -> None:
    ours, theirs = sites
    saved, file = theirs.etcd.put("key", "saved"), theirs.snapshot(tmp_path / "nightly.db")
    seen = max(theirs.etcd.put("key", "lost") for _ in range(10))
    words: list[str | Path] = ["--output=json", "etcd", "import", file, "--namespace=bumped"]
    plain = ours.cli.run(*words)
    assert (json.loads(plain.stdout)["revision"], b"revisions can repeat" in plain.stderr) == (saved + 1, True)
    # The finished import must not pass for one with a bump.
    assert "--replace" in ours.cli.stderr(1, *words, "--bump-revision=1000")
    assert "smaller" in ours.cli.stderr(64, *words, "--replace", f"--bump-revision={2**63 - 1}")
    bumped = ours.cli.run(*words, "--replace", "--bump-revision=1000", "--mark-compacted")
    assert (json.loads(bumped.stdout)["revision"], b"can repeat" in bumped.stderr) == (saved + 1000, False)
    live = ["etcd", "import", "--namespace=live", "--from", theirs.node.etcd().urls, "--bump-revision=5"]
    assert [ours.cli.json(*live)["revision"] for _ in range(2)] == [seen + 5] * 2
    listed = {it["name"]: (it["revision"], it["compacted"], it["keys"] > 0) for it in ours.cli.json("etcd", "list")}
    assert listed["bumped"] == (saved + 1000, saved + 1000, True)
