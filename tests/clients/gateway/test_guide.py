"""The programs of docs/clients.md, in the order of the page."""

import ast
import re
import sys
from textwrap import indent

from gateway.proxy import LOSE_RESPONSE, Proxy
from harness.cluster import Cluster
from harness.markdown import REPOSITORY, example, promised
from harness.process import run

PAGE = "docs/clients.md"


def python_program(cluster: Cluster) -> str:
    blocks = re.findall(r"^```python\n(.*?)^```$", (REPOSITORY / PAGE).read_text(), re.DOTALL | re.MULTILINE)
    program = "\n".join(blocks).replace("127.0.0.1:20160", cluster.addresses[1])
    assert len(promised(program)) >= len(blocks) > 0
    return program


class Asynchronous(ast.NodeTransformer):
    """Makes the changes that the page describes for `AsyncClient`, and gives each one-shot call a receipt."""

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        return ast.AsyncFunctionDef(**vars(self.generic_visit(node)))

    def visit_With(self, node: ast.With) -> ast.AST:
        return ast.AsyncWith(**vars(self.generic_visit(node)))

    def visit_For(self, node: ast.For) -> ast.AST:
        is_remote = re.search(r"\.scan\(|^feed$", ast.unparse(node.iter))
        return (ast.AsyncFor if is_remote else ast.For)(**vars(self.generic_visit(node)))

    def visit_Call(self, node: ast.Call) -> ast.AST:
        text = ast.unparse(self.generic_visit(node))
        text = re.sub(r"^cribwork.Client\(", "cribwork.AsyncClient(", text)
        text = re.sub(r"^cribwork.OneShot\(\)$", "cribwork.OneShot(receipt='receipt')", text)
        is_awaited = re.search(r"^db.(run|apply|follow|put)$|\.(get(_int|_many)?|first|count)$", ast.unparse(node.func))
        return ast.parse(f"await {text}" if is_awaited else text, mode="eval").body


def test_the_programs_work_with_asyncio_and_a_repeated_receipt(cluster: Cluster) -> None:
    program = python_program(cluster)
    # The page's own example for asyncio needs no change.
    program = re.sub(r"^import asyncio$.*?^asyncio.run.*?$", "", program, flags=re.DOTALL | re.MULTILINE)
    body = ast.unparse(ast.fix_missing_locations(Asynchronous().visit(ast.parse(program))))
    assert "OneShot(receipt=" in body
    with Proxy(cluster.addresses[1]) as proxy:
        proxy.next["Apply"].append(LOSE_RESPONSE)
        text = f"import asyncio\nasync def main():\n{indent(body, '    ')}\nasyncio.run(main())"
        command = [sys.executable, "-c", text.replace(cluster.addresses[1], proxy.address)]
        assert run(command, cluster.directory / "program.out").splitlines() == promised(program)
        assert len(proxy.calls("Apply")) >= 2


def test_the_programs_print_what_the_page_says(cluster: Cluster) -> None:
    log = cluster.directory / "program.out"
    program = python_program(cluster)
    assert run([sys.executable, "-c", program], log).splitlines() == promised(program)

    (module := cluster.directory / "transfer").mkdir()
    (module / "main.go").write_text(program := example(PAGE, "package main", cluster))
    commands = example(PAGE, "go mod", cluster)
    output = run(["bash", "-ec", f"cd {module}\n{commands}"], log, {"REPO": str(REPOSITORY)})
    assert output.splitlines()[-1:] == promised(program)
    assert cluster.ask("txn", "get", "bob")["value"] == "60"
