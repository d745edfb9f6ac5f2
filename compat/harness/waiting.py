"""Polling and concurrent waits."""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

# Seconds to wait for something that must happen. Only a failure waits this long, so the limit is generous
# enough for a debug build on a fully loaded machine.
TIMEOUT = 120.0

Item = TypeVar("Item")
Result = TypeVar("Result")


def poll(ask: Callable[[], Result], accept: Callable[[Result], object] = bool, interval: float = 0.2) -> Result:
    """Returns the first accepted result of `ask`, or the last result after `TIMEOUT`."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        result = ask()
        if accept(result) or time.monotonic() > deadline:
            return result
        time.sleep(interval)


def concurrently(work: Callable[[Item], Result], items: Iterable[Item], threads: int = 24) -> list[Result]:
    """Applies `work` to the items in threads and returns the results in order."""
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, items))
