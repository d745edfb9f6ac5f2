"""Child processes and temporary folders that are cleaned up when a signal ends the script."""

import argparse
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

_lock = threading.Lock()
_children: list[subprocess.Popen[bytes]] = []
_folders: list[Path] = []


def executable(argument: str) -> Path:
    """The argparse type of the program under test."""
    path = Path(argument).absolute()
    if not path.is_file() or not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"{argument} is not an executable file")
    return path


def environment() -> dict[str, str]:
    """The environment without the variables that would override a node's configuration."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("SPANMQ_", "EMQX_"))}


def clock_variables(binary: Path, start: int) -> dict[str, str] | None:
    """The variables that start the wall clock of `binary` at a Unix time, or `None` if libfaketime cannot do that."""
    folders = ("lib/*", "lib64", "lib", "local/lib")
    libraries = [path for folder in folders for path in Path("/usr").glob(f"{folder}/faketime/libfaketimeMT.so.1")]
    with binary.open("rb") as file:
        is_dynamic = b"/ld-linux" in file.read(4096)
    if not libraries or not is_dynamic:
        return None
    return {
        "LD_PRELOAD": str(libraries[0]),
        "FAKETIME": time.strftime("@%F %T", time.gmtime(start)),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "TZ": "UTC",
    }


def output_of(*command: str | Path) -> str:
    """Runs a short command and returns its standard output. Raises if the command fails."""
    result = subprocess.run(command, capture_output=True, encoding="utf-8", env=environment())
    if result.returncode != 0:
        raise RuntimeError(f"`{' '.join(map(str, command))}` exited with {result.returncode}: {result.stderr}")
    return result.stdout


def spawn(command: Sequence[str | Path], folder: Path, log: Path, **variables: str) -> subprocess.Popen[bytes]:
    """Starts a process in `folder`, with additional environment variables, and appends its output to `log`."""
    with _lock, log.open("ab") as output:
        child = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output, env=environment() | variables)
        _children.append(child)
    return child


def kill(child: subprocess.Popen[bytes]) -> None:
    with _lock:
        child.kill()
        child.wait()


def log_tail(log: Path) -> str:
    return log.read_text(encoding="utf-8", errors="replace")[-1500:]


def temporary_folder(prefix: str, keep: bool = False) -> Path:
    """Creates a folder that a signal removes unless `keep` is set. On a normal exit the caller removes it."""
    with _lock:
        folder = Path(tempfile.mkdtemp(prefix=prefix))
        if not keep:
            _folders.append(folder)
    return folder


def preserve(folder: Path) -> None:
    """Exempts a temporary folder from the cleanup, because it holds the logs of a failure."""
    with _lock:
        if folder in _folders:
            _folders.remove(folder)


def clean_up_on_signals() -> None:
    """Makes SIGTERM, SIGINT and SIGHUP kill all children and end the script."""

    def handle(number: int, _frame: object) -> None:
        # The interrupted thread may hold the lock, so the cleanup needs its own thread.
        threading.Thread(target=_clean_up_and_exit, args=(number,)).start()

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, handle)


def _clean_up_and_exit(signal_number: int) -> None:
    # The lock is held until the exit, so no other thread can start a process after the cleanup.
    with _lock:
        for child in _children:
            child.kill()
        for child in _children:
            child.wait()
        for folder in _folders:
            shutil.rmtree(folder, ignore_errors=True)
        os._exit(128 + signal_number)
