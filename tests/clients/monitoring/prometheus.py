"""A Prometheus server on loopback, with the example configuration and the rules."""

import http.client
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from harness.ports import free_address
from harness.process import Process, installed
from harness.wait import PATIENCE, wait_for
from monitoring.files import PROMETHEUS, load


def program(name: str) -> Path:
    return installed("prometheus/usr/bin") / name


class Prometheus:
    def __init__(self, address: str) -> None:
        self._address = address

    def get(self, path: str) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection(self._address, timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()

    def api(self, name: str, **parameters: str) -> Any:
        status, body = self.get(f"/api/v1/{name}?{urlencode(parameters)}")
        assert status == 200, (parameters, body)
        return json.loads(body)["data"]

    def query(self, expression: str) -> list[Any]:
        """Return the series whose current value is a number."""
        return [series for series in self.api("query", query=expression)["result"] if series["value"][1] != "NaN"]

    def wait_until(self, expression: str) -> None:
        wait_for(expression, lambda: self.query(expression), interval=0.2)

    def paging_alerts(self) -> set[str]:
        """Return the critical alerts that are pending or firing."""
        labels = [alert["labels"] for alert in self.api("alerts")["alerts"]]
        return {found["alertname"] for found in labels if found["severity"] == "critical"}


@contextmanager
def scraping(directory: Path, targets: Sequence[str], options: Mapping[str, object]) -> Iterator[Prometheus]:
    """Scrape `targets` once a second. `options` are added to the job."""
    config = load("prometheus.yml")
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config["rule_files"] = [str(PROMETHEUS / name) for name in config["rule_files"]]
    (job,) = config["scrape_configs"]
    job.update(options, static_configs=[{"targets": list(targets)}])
    file, address = directory / "prometheus.yml", free_address()
    file.write_text(yaml.safe_dump(config))
    flags = [f"--config.file={file}", f"--web.listen-address={address}", f"--storage.tsdb.path={directory / 'tsdb'}"]
    # Only the debug log says why a scrape failed.
    with Process([program("prometheus"), *flags, "--log.level=debug"], directory / "prometheus.log") as process:
        process.wait_until_listening(address)
        server = Prometheus(address)
        wait_for("Prometheus to be ready", lambda: server.get("/-/ready")[0] == 200)
        yield server
