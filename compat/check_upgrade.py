#!/usr/bin/env python3
"""Upgrades a loaded cluster from the program OLD to NEW, and checks that nothing acknowledged is lost.

A linked cluster and a site stay on OLD. Two runs proceed side by side, each with its own nodes on free loopback ports:

  full-stop     One node gets NEW by mistake, and then OLD back. Then all nodes are stopped, and started with NEW.
  node-by-node  The mistake goes on until a majority runs NEW. The last node follows later.

Exit status: 0 if all checks pass, 1 if a check fails, 2 for wrong arguments or if no ports are free.
"""

import argparse
import contextlib
import sys

from checks.report import Report
from harness import processes
from harness.nodes import NodeError, Ports
from harness.waiting import concurrently
from upgrade.ports import reserve_ports
from upgrade.programs import MixedNodes
from upgrade.relay import Relay
from upgrade.runs import RUNS, PhaseError, Run
from upgrade.traffic import Traffic


def check_run(name: str, ports: Ports, options: argparse.Namespace) -> bool:
    """Performs one run and prints its summary. Returns whether it passed."""
    report = Report(name, options.verbose)
    with report.run_in(f"spanmq-upgrade-{name}-", options.keep) as folder:
        nodes = MixedNodes(options.new, options.old, folder, ports)
        with Relay(ports) as relay, nodes, Traffic(nodes, report) as traffic, contextlib.suppress(PhaseError):
            RUNS[name](Run(nodes, relay, traffic, report))
    return report.failed == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("new", metavar="NEW", type=processes.executable, help="the spanmq binary to check")
    parser.add_argument("old", metavar="OLD", type=processes.executable, help="the binary of release 0.5.0")
    parser.add_argument("--only", choices=RUNS, help="perform only this run")
    parser.add_argument("--keep", action="store_true", help="keep the data folders and logs of passing runs too")
    parser.add_argument("--verbose", action="store_true", help="print every check")
    options = parser.parse_args()
    names = [options.only] if options.only else list(RUNS)

    processes.clean_up_on_signals()
    with contextlib.ExitStack() as reservations:
        try:
            ports = {name: reservations.enter_context(reserve_ports()) for name in names}
        except NodeError as error:
            parser.exit(2, f"error: {error}\n")
        return 0 if all(concurrently(lambda name: check_run(name, ports[name], options), names)) else 1


if __name__ == "__main__":
    sys.exit(main())
