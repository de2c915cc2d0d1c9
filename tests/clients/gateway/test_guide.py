"""The programs of docs/clients.md, in the order of the page."""

import re
import sys

from harness.cluster import Cluster
from harness.markdown import REPOSITORY, example
from harness.process import run

PAGE = "docs/clients.md"


def promised(program: str) -> list[str]:
    """Return the output that the comments after the program's print calls show."""
    return re.findall(r"(?:print|Println)\(.*\) +(?:#|//) (.*)", program)


def test_the_programs_print_what_the_page_says(cluster: Cluster) -> None:
    log = cluster.directory / "program.out"
    blocks = re.findall(r"^```python\n(.*?)^```$", (REPOSITORY / PAGE).read_text(), re.DOTALL | re.MULTILINE)
    program = "\n".join(blocks).replace("127.0.0.1:20160", cluster.addresses[1])
    assert len(promised(program)) >= len(blocks) > 0
    assert run([sys.executable, "-c", program], log).splitlines() == promised(program)

    (module := cluster.directory / "transfer").mkdir()
    (module / "main.go").write_text(program := example(PAGE, "package main", cluster))
    commands = example(PAGE, "go mod", cluster)
    output = run(["bash", "-ec", f"cd {module}\n{commands}"], log, {"REPO": str(REPOSITORY)})
    assert output.splitlines()[-1:] == promised(program)
    assert cluster.ask("txn", "get", "bob")["value"] == "60"
