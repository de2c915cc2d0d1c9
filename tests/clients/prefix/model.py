"""Random calls of one client, and the results that they must have."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterable

from harness.wait import PATIENCE, wait_for
from prefix.driver import ABSENT, CallFailed, Driver

KEYS = 96
# Rows of this size make the keys of one client exceed the least split size, 1 MiB.
LARGE_BYTES = 14 << 10
# Bytes count as load, so two gets of such rows each second exceed the least `split_load`, even on a busy machine.
HOT_BYTES = 256 << 10
HOT_KEYS = slice(1, 5)
TTL_SECONDS = 3600

_POLYNOMIAL, _ALL_BITS = 0xC96C5795D7870F42, 2**64 - 1


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (_POLYNOMIAL if crc & 1 else 0)
    return crc


_CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


def _crc64(data: bytes) -> int:
    crc = _ALL_BITS
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ _ALL_BITS


def _flat(rows: Iterable[tuple[str, str]]) -> list[str]:
    return [word for row in rows for word in row]


def _brief(words: Iterable[str]) -> str:
    return " ".join(word[-12:] for word in words)


class Model:
    """The keys that start with `letter`: raw and transactional ones under a prefix, and one on each side of it."""

    def __init__(self, driver: Driver, letter: str, crashes: Callable[[], int]) -> None:
        """`crashes` counts the starts and ends of outages, so it is odd during one."""
        self.name, self.prefix = driver.client.name, f"{letter}-tenant/000042/service/sessions/eu-w-1/"
        self.keys = [f"{letter}+before", *(f"{self.prefix}{number:06}" for number in range(KEYS)), f"{letter}=after"]
        self.checked: Counter[str] = Counter()
        self.errors: list[str] = []
        self._outside = (f"{letter}!", f"{letter}~")
        self._driver, self._crashes, self._random = driver, crashes, random.Random(self.name)
        self._raw: dict[str, str] = {}
        self._txn: dict[str, str] = {}

    def connect(self) -> None:
        self._call("connect")

    def write_large_rows(self) -> None:
        for first in range(0, len(self.keys), 16):
            rows = {key: self._random.randbytes(LARGE_BYTES // 2).hex() for key in self.keys[first : first + 16]}
            self._call("batch_put", *_flat(rows.items()))
            self._raw |= rows

    def write_hot_rows(self) -> None:
        rows = {key: self._random.randbytes(HOT_BYTES // 2).hex() for key in self.keys[HOT_KEYS]}
        self._call("batch_put", *_flat(rows.items()))
        self._raw |= rows

    def get(self, among: slice = slice(None)) -> None:
        key = self._random.choice(self.keys[among])
        self._expect([self._raw.get(key, ABSENT)], "get", key)

    def step(self) -> None:
        """Make one call, at times with a new client."""
        if self._random.random() < 0.04:
            self.connect()
        call = self._random.choice(sorted(self._driver.client.calls))
        if call == "get":
            self.get()
        elif call == "swap":
            self._swap()
        elif call in ("batch_get", "txn_get"):
            self._batch_get(call)
        elif call.endswith("scan") or call == "checksum":
            starts = [self._outside[0], self.prefix, self._random.choice(self.keys[: KEYS // 2])]
            ends = [self._outside[1], self.prefix + "~", self._random.choice(self.keys[KEYS // 2 :])]
            self._read_span(call, self._random.choice(starts), self._random.choice(ends))
        else:
            self._write(call)

    def read_everything(self) -> None:
        """Read all rows in every way, with the client as it is and then each time with a new one."""
        for is_new in (False, True):
            for call in sorted(self._driver.client.calls):
                if call.endswith("scan") or call == "checksum":
                    if is_new:
                        self.connect()
                    self._read_span(call, *self._outside, limits=[1000])

    def _call(self, *words: str) -> list[str]:
        """Repeat a call until it succeeds. A write that takes effect twice leaves the same rows."""
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                results = self._driver.call(*words)
                self.checked[words[0]] += 1
                return results
            except CallFailed as error:
                self.errors.append(str(error)[:300])
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
                # A node can die between a client's lookup and its first connection.
                keeps_route = words[0] == "scan" or "gRPC error: transport error" in str(error)
                if keeps_route and self._driver.client.skips_stale_regions and words[0] != "connect":
                    self.connect()
                # tikv-python keeps a stale route after a failed swap, and tells its caller to read the key.
                if words[0] == "swap":
                    self._call("get", words[1])

    def _expect(self, wanted: list[str], *words: str) -> None:
        found = self._call(*words)
        assert found == wanted, f"{self.name}: {words}:\n found {_brief(found)}\nwanted {_brief(wanted)}"

    def _value(self) -> str:
        return self._random.randbytes(6).hex()

    def _write(self, call: str) -> None:
        count = {"batch_put": 24, "txn_put": 8, "batch_delete": 4}.get(call, 1)
        rows = {key: self._value() for key in self._random.sample(self.keys, count)}
        if call == "delete_range":
            first = self._random.randrange(len(self.keys))
            start, end = self.keys[first], [*self.keys, self._outside[1]][first + 1 : first + 30][-1]
            self._call(call, start, end)
            self._raw = {key: value for key, value in self._raw.items() if not start <= key < end}
        elif call.endswith("delete"):
            self._call(call, *rows)
            self._raw = {key: value for key, value in self._raw.items() if key not in rows}
        elif call == "put_with_ttl":
            self._call(call, *_flat(rows.items()), str(TTL_SECONDS))
            self._raw |= rows
            (left,) = self._call("ttl", *rows)
            assert TTL_SECONDS - 2 * PATIENCE <= int(left) <= TTL_SECONDS, f"{self.name}: {left} s are left"
        else:
            self._call(call, *_flat(rows.items()))
            (self._txn if call == "txn_put" else self._raw).update(rows)

    def _swap(self) -> None:
        key, value = self._random.choice(self.keys), self._value()
        old = self._raw.get(key, ABSENT)
        expected = self._random.choice([old, old, "other"])
        crashes, errors = self._crashes(), len(self.errors)
        (previous,) = self._call("swap", key, expected, value)
        possible = {old}
        if expected == old:
            self._raw[key] = value
            # A swap whose response was lost is sent again, and then finds its own value.
            if crashes % 2 or (crashes, errors) != (self._crashes(), len(self.errors)):
                possible.add(value)
        assert previous in possible, f"{self.name}: a swap of {key} found {_brief([previous])}, not {_brief([old])}"

    def _batch_get(self, call: str) -> None:
        keys, rows = self._random.sample(self.keys, 20), self._txn if call == "txn_get" else self._raw
        words = self._call(call, *keys)
        found = _flat(sorted(zip(words[::2], words[1::2], strict=True)))
        wanted = _flat((key, rows[key]) for key in sorted(keys) if key in rows)
        assert found == wanted, f"{self.name}: {call}:\n found {_brief(found)}\nwanted {_brief(wanted)}"

    def _read_span(self, call: str, start: str, end: str, limits: Iterable[int] = (5, 30, 1000, 1000)) -> None:
        source = self._txn if call.startswith("txn") else self._raw
        rows = sorted(((key, value) for key, value in source.items() if start <= key < end), reverse="reverse" in call)
        if call == "checksum":
            crc, joined = 0, [(key + value).encode() for key, value in rows]
            for row in joined:
                crc ^= _crc64(row)
            self._expect([str(crc), str(len(rows)), str(sum(map(len, joined)))], call, start, end)
        elif call.startswith("txn"):
            self._expect(_flat(rows), call, start, end)
        else:
            limit = self._random.choice(list(limits))
            if self._driver.client.skips_stale_regions:
                self._scan_until_complete(_flat(rows[:limit]), call, start, end, str(limit))
            else:
                self._expect(_flat(rows[:limit]), call, start, end, str(limit))

    def _scan_until_complete(self, wanted: list[str], *words: str) -> None:
        """Accept missing rows from a client whose routes may be stale, but no wrong ones, and not for long."""

        def is_complete() -> bool:
            found = self._call(*words)
            assert dict(zip(found[::2], found[1::2], strict=True)).items() <= self._raw.items(), _brief(found)
            assert found[::2] == sorted(set(found[::2])), _brief(found)
            if found != wanted:
                self.errors.append(f"{words} skipped rows")
                self.connect()
            return found == wanted

        wait_for(f"{self.name} to find all rows of {words}", is_complete, 0.2)
