"""The levelling rule, on synthetic series of one hour."""

import random
from collections.abc import Callable

import pytest

from soak.levelling import trend

HOUR = 3600
PLATEAUS: dict[str, Callable[[int], float]] = {
    "constant": lambda at: 100,
    "warm-up": lambda at: min(100, at / 10),
    "sawtooth": lambda at: 60 + 80 * (at % 130) / 130,
    "spike at the end": lambda at: 500 if at > HOUR - 120 else 100,
}


def is_level(value: Callable[[int], float], noise: float = 0) -> bool:
    jitter = random.Random(0)
    return trend([(at, value(at) * jitter.uniform(0.97, 1.03)) for at in range(0, HOUR, 5)], HOUR, noise).is_level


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


def test_a_series_that_ends_early_is_refused() -> None:
    with pytest.raises(ValueError, match="no samples"):
        trend([(at, 100) for at in range(HOUR // 2)], HOUR, 0)
