"""Checks of the rules, the dashboard and the manual that need no cluster."""

import re
from pathlib import Path

import yaml

from harness.markdown import REPOSITORY
from harness.process import run
from monitoring.files import DASHBOARD, PROMETHEUS, Query, alert_queries, alerts, dashboard_queries, load
from monitoring.prometheus import program


def promtool(directory: Path, *arguments: str | Path) -> str:
    return run([program("promtool"), *arguments], directory / "promtool.log")


def test_the_example_configuration_loads_all_rules(tmp_path: Path) -> None:
    output = promtool(tmp_path, "check", "config", "--lint-fatal", PROMETHEUS / "prometheus.yml")
    assert f"SUCCESS: {len(alerts())} rules found" in output


def test_the_rules_pass_their_cases(tmp_path: Path) -> None:
    assert "SUCCESS" in promtool(tmp_path, "test", "rules", PROMETHEUS / "rules.test.yml")


def test_every_alert_has_a_case_that_fires_and_one_that_does_not() -> None:
    cases = [case for test in load("rules.test.yml")["tests"] for case in test["alert_rule_test"]]
    covered = {(case["alertname"], bool(case["exp_alerts"])) for case in cases}
    assert covered == {(alert["alert"], fires) for alert in alerts() for fires in (True, False)}


def test_every_alert_links_to_its_section_of_the_manual() -> None:
    page = "reference/alerts.md"
    headings = re.findall(r"^### (.*)$", (REPOSITORY / "docs" / page).read_text(), re.MULTILINE)
    links = {alert["alert"]: alert["annotations"]["runbook_url"] for alert in alerts()}
    assert links == {heading: f"file:///usr/local/share/doc/cribwork/{page}#{heading.lower()}" for heading in headings}


def test_the_page_that_released_rules_link_to_leads_to_the_runbooks() -> None:
    introduction = (REPOSITORY / "docs/monitoring.md").read_text().split("\n## ")[0]
    assert "](reference/alerts.md)" in introduction


def test_every_dashboard_query_is_valid(tmp_path: Path) -> None:
    rules = [{"record": f"query{at}", "expr": query.expression} for at, query in enumerate(dashboard_queries())]
    file = tmp_path / "queries.yml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    assert f"SUCCESS: {len(rules)} rules found" in promtool(tmp_path, "check", "rules", file)


def test_the_panels_have_distinct_ids_and_do_not_overlap() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    boxes = [panel["gridPos"] for panel in panels]
    cells = [(box["x"] + x, box["y"] + y) for box in boxes for x in range(box["w"]) for y in range(box["h"])]
    assert len(set(cells)) == len(cells)


def test_every_queried_metric_is_in_the_reference() -> None:
    documented = re.findall(r"`(\w+)`", (REPOSITORY / "docs/reference/metrics.md").read_text())
    used = {name.removesuffix("_bucket") for query in alert_queries() + dashboard_queries() for name in query.metrics()}
    assert used - set(documented) == {"up"}


def test_metrics_and_labels_are_found_in_a_query() -> None:
    query = Query('sum by (a, b) (cribwork_x{c="1", d=~"2"}) / on (e) up', "{{f}} of {{ $labels.g }}")
    assert (query.metrics(), query.labels()) == ({"cribwork_x", "up"}, set("abcdefg"))
