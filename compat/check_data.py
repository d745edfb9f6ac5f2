#!/usr/bin/env python3
"""Starts a spanmq binary on copies of the data folders of released versions and checks that nothing is lost.

The archives use fixed loopback ports: 32300 to 32311 for 0.1.0, 27300 to 27317 for 0.2.0, and 22300 to 22326 for
0.3.0. Archives with different ports run side by side. Two runs of this script cannot share a machine.

Exit status: 0 if all checks pass, 1 if a check fails, 2 for wrong arguments or a port in use.
"""

import argparse
import json
import os
import shutil
import sys
import tarfile
import traceback
from dataclasses import dataclass
from pathlib import Path

from checks import first_release
from checks.common import Record
from checks.later_releases import LaterReleaseChecks
from checks.report import Report, print_line
from checks.third_release import ThirdReleaseChecks
from harness import processes
from harness.nodes import NodeError, Nodes, Ports, require_free
from harness.waiting import concurrently

DATA = Path(__file__).resolve().parent / "data"


@dataclass
class Archive:
    path: Path
    expected: Record
    ports: Ports


def read_archive(path: Path) -> Archive:
    with tarfile.open(path) as tar:
        for member in tar:
            if os.path.normpath(member.name) == "expected.json":
                expected = json.load(tar.extractfile(member))
                ports = expected.get("ports")
                if not ports:
                    return Archive(path, expected, first_release.PORTS)
                return Archive(path, expected, Ports(ports["base"], ports["nodes"], ports.get("others", ())))
    raise ValueError("it has no expected.json")


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        # Extraction filters exist since Python 3.11.4.
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(folder)


def checks_for(expected: Record) -> type[LaterReleaseChecks | first_release.FirstReleaseChecks]:
    if "bans" in expected:
        return ThirdReleaseChecks
    return LaterReleaseChecks if "copies" in expected else first_release.FirstReleaseChecks


def check_archive(archive: Archive, options: argparse.Namespace) -> bool:
    """Runs all checks of one archive and prints its summary. Returns whether they passed."""
    report = Report(archive.path.name, options.verbose)
    folder = processes.temporary_folder("spanmq-compat-", options.keep)
    checks = checks_for(archive.expected)
    try:
        unpack(archive.path, folder)
        require_free(archive.ports.all())
        with Nodes(options.binary, folder, archive.ports) as nodes:
            checks(nodes, archive.expected, report).run()
    except NodeError as error:
        report.fail("aborted", str(error))
    except Exception:
        report.fail("aborted", traceback.format_exc())

    if options.keep or report.failed:
        processes.preserve(folder)
        print_line(f"{report.summary()}; data and logs are in {folder}")
    else:
        shutil.rmtree(folder)
        print_line(report.summary())
    return report.failed == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BIN", type=processes.executable, help="the spanmq binary to check")
    parser.add_argument("archives", metavar="ARCHIVE", type=Path, nargs="*", default=[], help="default: compat/data/*")
    parser.add_argument("--keep", action="store_true", help="keep the data folders and logs of passing archives too")
    parser.add_argument("--verbose", action="store_true", help="print every check")
    parser.add_argument("--serial", action="store_true", help="check one archive at a time")
    options = parser.parse_intermixed_args()

    archives = []
    for path in options.archives or sorted(DATA.glob("*.tar.gz")):
        try:
            archives.append(read_archive(path))
        except (OSError, EOFError, ValueError, tarfile.TarError) as error:
            parser.error(f"cannot read {path}: {error}")
    if not archives:
        parser.error(f"no archives in {DATA}")
    try:
        require_free(port for archive in archives for port in archive.ports.all())
    except NodeError as error:
        parser.exit(2, f"error: {error}\n")

    # Batches run concurrently; the archives of one batch run in sequence.
    batches: dict[int, list[Archive]] = {}
    for archive in archives:
        batches.setdefault(0 if options.serial else archive.ports.base, []).append(archive)
    processes.clean_up_on_signals()
    results = concurrently(lambda batch: [check_archive(archive, options) for archive in batch], batches.values())
    return 0 if all(map(all, results)) else 1


if __name__ == "__main__":
    sys.exit(main())
