"""Nodes that each run the old or the new program."""

import hashlib
import subprocess
from pathlib import Path
from typing import Any

from harness import rest
from harness.nodes import NodeError, Nodes, Ports
from harness.rest import Response
from harness.waiting import poll


class MixedNodes(Nodes):
    """A node runs the old program until `install` gives it another."""

    def __init__(self, new: Path, old: Path, folder: Path, ports: Ports) -> None:
        super().__init__(old, folder, ports)
        self.new = new
        self.old = old
        self._programs: dict[str, Path] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._log_starts: dict[str, int] = {}

    def install(self, program: Path, *names: str) -> None:
        """Sets the program for the next start of the nodes."""
        self._programs |= dict.fromkeys(names, program)

    def program(self, name: str) -> Path:
        return self._programs.get(name, self.old)

    def spawn(self, name: str) -> subprocess.Popen[bytes]:
        self.binary = self.program(name)
        with (self.folder / f"{name}.log").open("ab") as log:
            log.write(f"===== {self.binary} =====\n".encode())
            self._log_starts[name] = log.tell()
        self._processes[name] = super().spawn(name)
        return self._processes[name]

    def stop_together(self, *names: str) -> None:
        """Also requires the exit status 0."""
        super().stop_together(*names)
        for name in names:
            if status := self._processes[name].returncode:
                raise NodeError(f"{name} exited with {status} after SIGTERM:\n{self.log(name)[-1500:]}")

    def wait_for_exit(self, name: str) -> int | None:
        """The exit status of a node, or `None` if it keeps running."""
        return poll(self._processes[name].poll, lambda status: status is not None, interval=0.05)

    def log(self, name: str, *, whole: bool = False) -> str:
        """The log of a node since its last start, or since its first."""
        start = 0 if whole else self._log_starts[name]
        return (self.folder / f"{name}.log").read_bytes()[start:].decode(errors="replace")

    def data_folder(self, name: str) -> Path:
        return self.folder / "data" / name

    def data_digests(self, name: str) -> dict[str, str]:
        """Every name in a node's data folder, with the SHA-256 of its content if it is a file."""
        folder = self.data_folder(name)
        return {
            str(path.relative_to(folder)): hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
            for path in folder.rglob("*")
        }

    def call(self, name: str, path: str, method: str = "GET", body: Any = None) -> Any:
        """Returns the body of a REST response. Raises unless the request succeeds."""
        response = self.api(name, path, method, body)
        if response.status not in range(200, 300):
            raise NodeError(f"{name}: {method} {path}: {response}")
        return response.body

    def probe(self, name: str, path: str) -> Response:
        """Asks a health route as a load balancer does: once, and without credentials."""
        return rest.request(f"http://127.0.0.1:{self.ports.api(name)}/api/v5{path}", "")

    def command(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of a node's own program against that node."""
        self.binary = self.program(name)
        return self.run_command(name, None, *arguments)
