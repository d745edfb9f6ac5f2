"""Counts checks and prints their results."""

import contextlib
import shutil
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

from harness import processes
from harness.nodes import NodeError


def print_line(text: str) -> None:
    """Prints with a single write, so that the lines of concurrent archives do not mix."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


class Report:
    """The results for one archive. Several threads may report checks."""

    def __init__(self, archive: str, verbose: bool) -> None:
        self.archive = archive
        self.total = 0
        self.failed = 0
        self._verbose = verbose
        self._started = time.monotonic()
        self._prefix = ""
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def section(self, name: str) -> Iterator[None]:
        """Prefixes the names of the checks in the `with` block."""
        self._prefix = f"{name}: "
        try:
            yield
        finally:
            self._prefix = ""

    @contextlib.contextmanager
    def run_in(self, prefix: str, keep: bool) -> Iterator[Path]:
        """Yields a temporary folder, which stays after a failure. An exception is one. Prints the summary."""
        folder = processes.temporary_folder(prefix, keep)
        try:
            yield folder
        except NodeError as error:
            self.fail("aborted", str(error))
        except Exception:
            self.fail("aborted", traceback.format_exc())
        if keep or self.failed:
            processes.preserve(folder)
            print_line(f"{self.summary()}; data and logs are in {folder}")
        else:
            shutil.rmtree(folder)
            print_line(self.summary())

    def check(self, passed: object, name: str, detail: object = "") -> None:
        """Counts one check. `detail` is printed only if it fails."""
        if not passed:
            self.fail(name, str(detail)[:600])
            return
        with self._lock:
            self.total += 1
        if self._verbose:
            print_line(f"  ok   {self.archive}: {self._prefix}{name}")

    def equal(self, found: object, expected: object, name: str) -> None:
        self.check(found == expected, name, f"found {str(found)[:280]}, expected {expected}")

    def fail(self, name: str, detail: str) -> None:
        with self._lock:
            self.total += 1
            self.failed += 1
        print_line(f"  FAIL {self.archive}: {self._prefix}{name}: {detail}")

    def skip(self, reason: str) -> None:
        print_line(f"  skip {self.archive}: {reason}")

    def progress(self, text: str) -> None:
        if self._verbose:
            print_line(f"       {self.archive}: {self._seconds()} s: {text}")

    def summary(self) -> str:
        result = "FAIL" if self.failed else "ok  "
        return f"{result} {self.archive}: {self.total - self.failed} of {self.total} checks, {self._seconds()} s"

    def _seconds(self) -> int:
        return round(time.monotonic() - self._started)
