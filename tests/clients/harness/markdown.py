"""The examples in the repository's documents."""

import re
from pathlib import Path

from harness.cluster import Cluster

REPOSITORY = Path(__file__).resolve().parents[3]


def promised(program: str) -> list[str]:
    """Return the output that the comments after the program's print calls show."""
    return re.findall(r"(?:print|Println)\(.*\) +(?:#|//) (.*)", program)


def example(document: str, containing: str, cluster: Cluster) -> str:
    """Return the one code block that contains a text, with the documents' addresses replaced by the cluster's."""
    blocks = re.findall(r"^```\w*\n(.*?)^```$", (REPOSITORY / document).read_text(), re.DOTALL | re.MULTILINE)
    (block,) = (block for block in blocks if containing in block)
    return re.sub(r"127\.0\.0\.1:2016([012])", lambda match: cluster.addresses[int(match[1]) + 1], block)
