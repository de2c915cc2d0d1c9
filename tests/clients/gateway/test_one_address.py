"""Guides whose commands reach the nodes only through a balancer."""

import os
import re
import shlex
from pathlib import Path

import pytest

from guides.page import steps
from guides.reader import follow
from harness.balancer import balancer_command
from harness.markdown import REPOSITORY
from harness.shell import Shell
from network.links import CLIENT_GROUP, blocking_rules, can_cut

BALANCER = "127.0.0.1:20100"
NODES = [f"127.0.0.1:{port}" for port in (20160, 20161, 20162)]
NOTE = re.compile(r"^note: .*\brelay.*\n", re.MULTILINE)
# This takes the place of the binary. Only a node keeps the page's endpoints and may connect to other nodes.
WRAPPER = f"""\
#!/bin/sh
case $1 in start | dev) exec "$BINARY" "$@" ;; esac
CRIBWORK_ENDPOINTS={BALANCER} exec setpriv --regid={CLIENT_GROUP} --clear-groups "$BINARY" "$@"
"""
# A mapped port leaves the nodes' addresses closed. A firewall leaves them silent, which delays each command, and makes
# `health` say "timed out" where getting started shows "connection refused".
CASES = [("getting-started", "reject with tcp reset"), ("backup", "reject with tcp reset")]
if os.environ.get("NIGHTLY"):
    CASES += [("backup", "drop")]

pytestmark = pytest.mark.skipif(not can_cut(), reason="needs root, to give the clients their own group")


class RelayingShell(Shell):
    """Counts and removes the notes about relaying, which the pages do not show."""

    notes = 0

    def run(self, commands: str) -> tuple[int, str]:
        status, output = super().run(commands)
        rest, notes = NOTE.subn("", output)
        assert notes <= commands.count("cribwork "), f"a command has said more than once that it relays:\n{output}"
        self.notes += notes
        return status, rest


@pytest.mark.parametrize(("page", "verdict"), CASES)
def test_the_guide_works_through_one_address(page: str, verdict: str, tmp_path: Path) -> None:
    (tools := tmp_path / "tools").mkdir()
    (tools / "cribwork").write_text(WRAPPER)
    (tools / "cribwork").chmod(0o755)
    (rules := tmp_path / "rules").write_text(blocking_rules(NODES, verdict))
    haproxy = shlex.join(balancer_command(tmp_path, BALANCER, dict.fromkeys(NODES)))
    path = f"{tools}:{os.environ['PATH']}:/usr/sbin:/sbin"
    settings = {"BINARY": os.environ["CRIBWORK"], "HOME": str(tmp_path), "TZ": "UTC", "PATH": path}
    settings |= {"CRIBWORK_WORKERS": os.environ["NODE_WORKERS"]}
    with RelayingShell(tmp_path, settings, ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]) as shell:
        assert shell.run(f"ip link set lo up && nft -f {rules}") == (0, "")
        assert shell.run(f"({haproxy} >haproxy.log 2>&1 &)") == (0, "")
        assert [step.command for step in steps(REPOSITORY / f"docs/{page}.md") if not follow(shell, step)] == []
        assert shell.notes > 0
