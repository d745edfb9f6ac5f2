#!/usr/bin/env python3
"""Starts a spanmq binary on copies of the data folders of released versions and checks that nothing is lost.

The archives use fixed loopback ports. Where the system permits network namespaces, each archive runs in its own.
Otherwise the archives of a release run in sequence, and two runs of this script cannot share a machine.

Exit status: 0 if all checks pass, 1 if a check fails, 2 for wrong arguments or a port in use.
"""

import argparse
import json
import os
import sys
import tarfile
from dataclasses import dataclass, replace
from pathlib import Path

from checks import release_0_1
from checks.backlogs import BacklogChecks
from checks.common import ArchiveChecks, Record
from checks.regions import RegionChecks
from checks.release_0_2 import Release02Checks
from checks.release_0_3 import Release03Checks
from checks.release_0_4 import Release04Checks
from checks.report import Report
from harness import network, processes
from harness.nodes import NodeError, Nodes, Ports, require_free
from harness.waiting import concurrently

DATA = Path(__file__).resolve().parent / "data"
# An archive waits about half of its time, for elections and retries. Many more than two per core overload the
# machine, because even the idle nodes of a debug build use much CPU time.
JOBS = 2 * (os.cpu_count() or 1)


@dataclass
class Archive:
    path: Path
    expected: Record
    ports: Ports

    @property
    def name(self) -> str:
        return f"{self.path.name} without {self.expected['lost']}" if "lost" in self.expected else self.path.name


def read_archive(path: Path) -> Archive:
    with tarfile.open(path) as tar:
        for member in tar:
            if os.path.normpath(member.name) == "expected.json" and (file := tar.extractfile(member)):
                expected = json.load(file)
                ports = expected.get("ports")
                if not ports:
                    return Archive(path, expected, release_0_1.PORTS)
                return Archive(path, expected, Ports(ports["base"], ports["nodes"], ports.get("others", ())))
    raise ValueError("it has no expected.json")


def variants(archive: Archive) -> list[Archive]:
    """The whole archive, and the archive without each member whose data the others have copies of."""
    losses = archive.expected.get("may_be_lost", ())
    return [archive, *(replace(archive, expected=archive.expected | {"lost": member}) for member in losses)]


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        # Extraction filters exist since Python 3.11.4.
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(folder)


def checks_for(expected: Record) -> type[ArchiveChecks]:
    if "ordered" in expected:
        return BacklogChecks
    if "region" in expected:
        return RegionChecks
    if "trace" in expected:
        return Release04Checks
    if "bans" in expected:
        return Release03Checks
    return Release02Checks if "copies" in expected else release_0_1.Release01Checks


def check_archive(archive: Archive, options: argparse.Namespace) -> bool:
    """Runs all checks of one archive and prints its summary. Returns whether they passed."""
    report = Report(archive.name, options.verbose)
    checks = checks_for(archive.expected)
    with report.run_in("spanmq-compat-", options.keep) as folder:
        unpack(archive.path, folder)
        require_free(archive.ports.all())
        with Nodes(options.binary, folder, archive.ports) as nodes:
            checks(nodes, archive.expected, report).run()
    return report.failed == 0


def check_isolated(archives: list[Archive], options: argparse.Namespace) -> bool:
    """Checks each archive in its own network namespace."""

    def check(archive: Archive) -> bool:
        network.isolate_thread()
        return check_archive(archive, options)

    # The archives with the most nodes take longest, so they start first.
    ordered = sorted(archives, key=lambda archive: (len(archive.ports.nodes), len(archive.expected["members"])))
    return all(concurrently(check, reversed(ordered), options.jobs))


def check_on_shared_ports(archives: list[Archive], options: argparse.Namespace) -> bool:
    """Checks archives with the same ports in sequence."""
    batches: dict[int, list[Archive]] = {}
    for archive in archives:
        batches.setdefault(archive.ports.base, []).append(archive)

    def check(batch: list[Archive]) -> list[bool]:
        return [check_archive(archive, options) for archive in batch]

    return all(map(all, concurrently(check, batches.values(), options.jobs)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BIN", type=processes.executable, help="the spanmq binary to check")
    parser.add_argument("archives", metavar="ARCHIVE", type=Path, nargs="*", default=[], help="default: compat/data/*")
    parser.add_argument("--keep", action="store_true", help="keep the data folders and logs of passing archives too")
    parser.add_argument("--verbose", action="store_true", help="print every check")
    parser.add_argument("--jobs", metavar="N", type=int, default=JOBS, help=f"archives at a time (default: {JOBS})")
    parser.add_argument("--host-network", action="store_true", help="do not use network namespaces")
    options = parser.parse_intermixed_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")

    archives = []
    for path in options.archives or sorted(DATA.glob("*.tar.gz")):
        try:
            archives += variants(read_archive(path))
        except (OSError, EOFError, ValueError, tarfile.TarError) as error:
            parser.error(f"cannot read {path}: {error}")
    if not archives:
        parser.error(f"no archives in {DATA}")

    processes.clean_up_on_signals()
    if not options.host_network and network.enable_isolation():
        return 0 if check_isolated(archives, options) else 1
    try:
        require_free(port for archive in archives for port in archive.ports.all())
    except NodeError as error:
        parser.exit(2, f"error: {error}\n")
    return 0 if check_on_shared_ports(archives, options) else 1


if __name__ == "__main__":
    sys.exit(main())
