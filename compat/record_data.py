#!/usr/bin/env python3
"""Records the data folders that a release leaves behind, as archives VERSION-KIND.tar.gz for check_data.py.

Needs spanmq 0.2.0 or later, and the loopback ports 27300 to 27319. Never replaces an existing archive.

Exit status: 0 on success, 1 if a recording fails, 2 for wrong arguments or a port in use.
"""

import argparse
import shutil
import sys
import traceback
from pathlib import Path

from harness import processes
from harness.nodes import NodeError, Nodes, require_free
from recorder import scenario
from recorder.archive import KINDS, write_archive
from recorder.recording import DETACHED_PORT, PORTS, UNUSED_PORT, Recording

DATA = Path(__file__).resolve().parent / "data"


def record(kind: str, destination: Path, options: argparse.Namespace) -> bool:
    """Records one archive. Returns whether that succeeded."""
    folder = processes.temporary_folder("spanmq-record-", options.keep)
    try:
        with Nodes(options.binary, folder, PORTS) as nodes:
            recording = Recording(nodes, options.version, kind)
            scenario.run(recording)
        write_archive(recording, destination)
    except Exception:
        traceback.print_exc()
        print(f"error: cannot record {destination.name}; data and logs are in {folder}", file=sys.stderr)
        return False
    print(f"wrote {destination} ({destination.stat().st_size} bytes)", flush=True)
    if options.keep:
        print(f"data and logs are in {folder}", flush=True)
    else:
        shutil.rmtree(folder)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BIN", type=processes.executable, help="the released spanmq binary")
    parser.add_argument("version", metavar="VERSION", help="its version, such as 0.3.0")
    parser.add_argument("kinds", metavar="KIND", nargs="*", default=[], help=f"{', '.join(KINDS)} (default: all)")
    parser.add_argument("--out", metavar="FOLDER", type=Path, default=DATA, help="default: compat/data")
    parser.add_argument("--keep", action="store_true", help="keep the data folders and logs")
    options = parser.parse_intermixed_args()

    destinations = {kind: options.out / f"{options.version}-{kind}.tar.gz" for kind in options.kinds or KINDS}
    for kind, destination in destinations.items():
        if kind not in KINDS:
            parser.error(f"unknown kind {kind}; choose from {', '.join(KINDS)}")
        if destination.exists():
            parser.error(f"{destination} exists, and recorded files are never replaced")
    try:
        require_free([*PORTS.all(), DETACHED_PORT, UNUSED_PORT])
        options.out.mkdir(parents=True, exist_ok=True)
    except (NodeError, OSError) as error:
        parser.exit(2, f"error: {error}\n")

    processes.clean_up_on_signals()
    return 0 if all(record(kind, destination, options) for kind, destination in destinations.items()) else 1


if __name__ == "__main__":
    sys.exit(main())
