"""The rule that tells a plateau from a leak."""

from collections.abc import Mapping, Sequence
from itertools import combinations, pairwise
from statistics import median
from typing import NamedTuple

# In a shorter run, caches still fill after the warm-up, and a window holds too few of RocksDB's cycles.
SECONDS_MIN = 2700
# A run is divided into windows of equal length. The first ones are the warm-up.
WINDOWS, WARM_UP = 6, 2
# The growth that is allowed after the warm-up, as a share of the level.
TOLERANCE = 0.1


class Trend(NamedTuple):
    """The median of each window, and the growth from the end of the warm-up to the end of the run."""

    levels: list[float]
    growth: float
    allowed: float

    @property
    def is_level(self) -> bool:
        return self.growth <= self.allowed


def series(rows: Sequence[Mapping[str, float]], name: str) -> list[float]:
    """Return the values of a name such as `backup.memory`, except those taken while that load rested.

    The backup process rests during a full backup, which takes two to three times its usual memory.
    """
    resting = f"{name.partition('.')[0]}.resting"
    return [row[name] for row in rows if name in row and not row.get(resting)]


def trend(values: Sequence[float], noise: float) -> Trend:
    """Judge values that were sampled at a fixed interval. Growth up to `noise` is always allowed.

    The medians remove spikes and the sawtooth of flushes and compactions. The slope is the median of the slopes between
    all pairs of windows (Theil-Sen), so one unusual window has little effect.
    """
    bounds = [len(values) * index // WINDOWS for index in range(WINDOWS + 1)]
    levels = [median(values[start:end]) for start, end in pairwise(bounds)]
    judged = levels[WARM_UP:]
    slope = median((judged[b] - judged[a]) / (b - a) for a, b in combinations(range(len(judged)), 2))
    return Trend(levels, slope * len(judged), max(noise, TOLERANCE * judged[0]))
