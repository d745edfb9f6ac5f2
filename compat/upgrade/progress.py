"""Waits for work whose duration grows with the machine's load."""

import functools
import operator
from collections.abc import Callable

from harness.waiting import poll


def wait_for_zero(remaining: Callable[[], int], interval: float = 0.2) -> None:
    """Returns when nothing remains, or when the remainder has not shrunk for the time that `poll` waits."""
    least = remaining()
    while least:
        now = poll(remaining, functools.partial(operator.gt, least), interval)
        if now >= least:
            return
        least = now
