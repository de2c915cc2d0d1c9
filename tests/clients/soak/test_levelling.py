"""The levelling rule, on synthetic series of one hour."""

import random
from collections.abc import Callable

import pytest

from soak.levelling import series, trend

HOUR = 3600
PLATEAUS: dict[str, Callable[[int], float]] = {
    "constant": lambda at: 100,
    "warm-up": lambda at: min(100, at / 10),
    "sawtooth": lambda at: 60 + 80 * (at % 130) / 130,
    "spike at the end": lambda at: 500 if at > HOUR - 120 else 100,
}


def is_level(value: Callable[[int], float], noise: float = 0) -> bool:
    jitter = random.Random(0)
    return trend([value(at) * jitter.uniform(0.97, 1.03) for at in range(0, HOUR, 5)], noise).is_level


@pytest.mark.parametrize("shape", PLATEAUS)
def test_a_plateau_passes(shape: str) -> None:
    assert is_level(PLATEAUS[shape])


@pytest.mark.parametrize("shape", PLATEAUS)
def test_a_leak_of_a_quarter_in_an_hour_fails(shape: str) -> None:
    assert not is_level(lambda at: PLATEAUS[shape](at) + 25 * at / HOUR)


def test_a_leak_that_begins_late_fails() -> None:
    assert not is_level(lambda at: 100 + max(0, at - 2400) / 60)


def test_noise_covers_a_few_files_but_not_one_for_each_restart_of_a_peer() -> None:
    assert is_level(lambda at: 20 if at < 2400 else 23, noise=8)
    assert not is_level(lambda at: 20 + at // 120, noise=8)


@pytest.mark.parametrize(("leaked", "passes"), [(0, True), (20, False)])
def test_the_backup_is_judged_between_its_full_backups(leaked: int, passes: bool) -> None:
    """The second full backup ends shortly before the run, and leaves `leaked` MiB behind."""
    rows: list[dict[str, float]] = []
    for at in range(0, HOUR, 5):
        is_full = at % 1980 < 1200
        rows.append({"backup.resting": is_full, "backup.memory": 120 if is_full else 58 + leaked * (at // 1980)})
    assert trend(series(rows, "backup.memory"), noise=4).is_level == passes
