"""A queue of jobs, which uses a log, waiters and expiring keys through the Python client."""

import asyncio
from itertools import count

from cribwork import AsyncClient, AsyncTransaction, Key, LogEntry, Tls, pack

from backup.site import SecureSite
from feed.commands import unix_seconds
from harness.wait import PATIENCE
from soak.activity import Activity
from soak.cluster import SoakCluster
from soak.workloads import check_equal

JOBS = "jobs"
LOG = (JOBS, "log")
POSITION = (JOBS, "position")
CLOSED = (JOBS, "closed")
LEASE = (JOBS, "lease")
NOTICES = (JOBS, "notices")
# This key expires long after the run, so a restore must bring its deadline back.
LASTING = (JOBS, "lasting")
LASTING_TTL_SECONDS = 7 * 24 * 3600
TTL_SECONDS = 2
NOTICE = "n" * 1024
STEP_SECONDS = 0.1
CONSUMERS = 3
IDLE_WAITERS = 200


class Jobs(Activity):
    """One producer appends jobs, each with a notice that expires, and several consumers wait for them.

    Meanwhile one task takes a lease and waits for its expiry, again and again. Further waiters last for the whole run.
    """

    def __init__(self, cluster: SoakCluster) -> None:
        super().__init__("jobs")
        self._cluster = cluster
        # The jobs by their numbers in the log.
        self._appended: dict[str, bytes] = {}
        self._taken: dict[str, bytes] = {}
        self._leases = 0
        cluster.enrol(self.name, [("write", "txn", pack((JOBS,)))])
        # Most transactions then write in two ranges.
        cluster.ask("split", _argument(NOTICES))
        cluster.ask("txn", "put", _argument(LASTING), "", "--ttl", f"{LASTING_TTL_SECONDS}s")

    def run(self) -> None:
        asyncio.run(self._run())

    def check(self) -> None:
        assert list(self._appended) == [str(number + 1) for number in range(len(self._appended))]
        check_equal("the appended and the taken jobs", self._appended, self._taken)
        assert self._leases > 0
        assert self._cluster.rows("txn", "--prefix", _argument(NOTICES)) == {}

    def deadline_in(self, site: SecureSite) -> int:
        return int(site.ask("txn", "get", _argument(LASTING))["deadline_ms"])

    async def _run(self) -> None:
        tls = Tls.from_directory(self._cluster.files, self.name)
        async with AsyncClient(self._cluster.endpoints, tls=tls, timeout=PATIENCE) as db, asyncio.TaskGroup() as tasks:
            for _ in range(IDLE_WAITERS):
                tasks.create_task(db.run(_wait_until_closed))
            for _ in range(CONSUMERS):
                tasks.create_task(self._consume(db))
            tasks.create_task(self._renew_leases(db))
            await self._produce(db)

    async def _produce(self, db: AsyncClient) -> None:
        async def append(tx: AsyncTransaction, job: bytes, notice: Key) -> LogEntry:
            return tx.put(notice, NOTICE, ttl=TTL_SECONDS).append(LOG, job)

        for serial in count():
            job = b"job %d" % serial
            notice = (*NOTICES, serial)
            entry = await db.run(append, job, notice)
            self._appended[str(entry.number)] = job
            if self.stopping.is_set():
                break
            await asyncio.sleep(STEP_SECONDS)
        await db.put(CLOSED, "yes")
        await db.run(_wait_until_absent, notice)

    async def _consume(self, db: AsyncClient) -> None:
        while taken := await db.run(_take):
            number, job = taken
            assert str(number) not in self._taken, f"job {number} was taken twice"
            self._taken[str(number)] = job
            self.advance(1)

    async def _renew_leases(self, db: AsyncClient) -> None:
        async def take(tx: AsyncTransaction) -> AsyncTransaction:
            return tx.put(LEASE, "held", ttl=TTL_SECONDS)

        while not self.stopping.is_set():
            taken_at = (await db.run(take)).commit_ts
            assert taken_at
            absent_at = await db.run(_wait_until_absent, LEASE)
            lasted = round(unix_seconds(absent_at) - unix_seconds(taken_at), 3)
            assert lasted >= TTL_SECONDS, f"the lease of {taken_at} was gone after {lasted} s"
            self._leases += 1


def _argument(key: tuple[str, ...]) -> str:
    return f"0x{pack(key).hex()}"


async def _take(tx: AsyncTransaction) -> tuple[int, bytes] | None:
    """Remove the next job. The result is None once the queue is closed and empty."""
    number = await tx.get_int(POSITION) + 1
    key = (*LOG, number)
    if (job := await tx.get(key)) is None:
        return None if await tx.get(CLOSED) else tx.wait()
    tx.put(POSITION, number).delete(key)
    return number, job


async def _wait_until_closed(tx: AsyncTransaction) -> None:
    if await tx.get(CLOSED) is None:
        tx.wait()


async def _wait_until_absent(tx: AsyncTransaction, key: Key) -> int:
    """Return the timestamp at which the key was found absent."""
    if await tx.get(key) is not None:
        tx.wait()
    return await tx.timestamp()
