"""The chart shows the figures of its page."""

from docs.performance_chart import CHART, PAGE, describe


def test_the_chart_is_up_to_date() -> None:
    is_current = f">{describe(PAGE.read_text(encoding='utf-8'))}<" in CHART.read_text(encoding="utf-8")
    assert is_current, f"{CHART.name} is out of date; run: python3 tests/clients/docs/performance_chart.py"
