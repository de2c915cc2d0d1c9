"""`cribwork workload bank` as a load that lasts as long as a test needs it."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby

from harness.process import Process
from harness.wait import wait_for
from tls.secure import SecureCluster

# The user of a bank that has certificates, and the prefix of all its keys.
TELLER, PREFIX = "teller", b"bank"
# The test splits the bank's keys, because a bank that splits them waits up to 10 s for even leaders.
BOUNDS = (b"bank", b"bank\x40", b"bank\x80", b"bank\xc0")


def _command(cluster: SecureCluster, workers: int) -> list[str]:
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", *cluster.certs_flags()]
    command += ["--user", TELLER] if cluster.certs else []
    command += ["workload", "bank", "--accounts", "100", "--workers", str(workers), "--ranges", "1"]
    return [*command, "--duration", "24h"]


class LastingBank(Process):
    """One bank process, which keeps its connections from step to step until its `with` block ends."""

    def __init__(self, cluster: SecureCluster, name: str, workers: int = 2) -> None:
        super().__init__(_command(cluster, workers), cluster.directory / f"bank-{name}.log")

    def check(self) -> None:
        """Wait until the bank has committed more transfers, and fail if one has failed so far."""
        # The next line may count transfers from before this call.
        first = len(self._seconds()) + 1

        def committed() -> bool:
            self.check_running()
            seconds = self._seconds()
            assert not any(errors for _, errors in seconds), self.output()
            return any(transfers for transfers, _ in seconds[first:])

        wait_for(f"{self.log.stem} to commit", committed)

    def summary(self) -> str:
        rates = [transfers for transfers, _ in self._seconds()]
        idle = max((len(list(run)) for rate, run in groupby(rates) if rate == 0), default=0)
        return f"{self.log.stem}: {sum(rates)} transfers in {len(rates)} s, longest gap under {idle + 2} s"

    def _seconds(self) -> list[tuple[int, int]]:
        """Return the transfers of each second, with the number of errors up to it."""
        return [(int(rate), int(errors)) for rate, errors in re.findall(r"(\d+)/s, (\d+) errors", self.output())]


@contextmanager
def under_bank(cluster: SecureCluster, name: str) -> Iterator[None]:
    """Run the bank before, during and after the block. Check its report, and print the longest gap."""
    with LastingBank(cluster, name, workers=4) as bank:
        bank.check()
        yield
        bank.check()
        bank.send(signal.SIGINT)
        (report,) = (json.loads(line) for line in bank.finish().splitlines() if "acknowledged_lost" in line)
    print(f"{name}: longest gap {report['max_gap_ms']:.0f} ms, {report['committed']} transfers")
    assert (report["ok"], report["errors"], report["unknown"]) == (True, 0, 0), f"{name}: {report}"
