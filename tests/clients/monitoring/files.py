"""The alerting rules and the dashboard, and the queries in them."""

import json
import re
from dataclasses import dataclass
from string import Template
from typing import Any

import yaml

from harness.markdown import REPOSITORY

PROMETHEUS = REPOSITORY / "deploy/prometheus"
DASHBOARD = json.loads((REPOSITORY / "deploy/grafana/cribwork.json").read_text())


@dataclass(frozen=True)
class Query:
    """A PromQL expression, and the legend or summary that shows its labels."""

    expression: str
    caption: str

    def metrics(self) -> set[str]:
        return set(re.findall(r"\b(?:cribwork_\w+|process_\w+|up)\b", self.expression))

    def labels(self) -> set[str]:
        matched = re.findall(r'(\w+)(?:=~?|!=|!~)"', self.expression)
        grouped = " ".join(re.findall(r"\b(?:by|without|on|ignoring) \((.*?)\)", self.expression))
        shown = re.findall(r"(\w+) ?}}", self.caption)
        return {*matched, *re.findall(r"\w+", grouped), *shown}


def load(name: str) -> Any:
    return yaml.safe_load((PROMETHEUS / name).read_text())


def alerts() -> list[Any]:
    return [rule for group in load("rules.yml")["groups"] for rule in group["rules"]]


def alert_queries() -> list[Query]:
    return [Query(alert["expr"], alert["annotations"]["summary"]) for alert in alerts()]


def dashboard_queries() -> list[Query]:
    """Return the queries of the panels and variables, as Grafana sends them for all nodes of the example's job."""
    variables = [variable for variable in DASHBOARD["templating"]["list"] if variable["type"] == "query"]
    values = {variable["name"]: variable.get("allValue", "cribwork") for variable in variables}
    targets = [target for panel in DASHBOARD["panels"] if panel["type"] != "row" for target in panel["targets"]]
    queries = [(target["expr"], target.get("legendFormat", "")) for target in targets]
    for variable in variables:
        queries.append((re.sub(r"label_values\((.*), (\w+)\)", r"count by (\2) (\1)", variable["query"]), ""))
    return [Query(Template(text).substitute(values, __rate_interval="1m"), legend) for text, legend in queries]
