#!/usr/bin/env python3
"""Checks that a spanmq binary still has the interfaces of the latest release. Additions are allowed.

Covers REST routes with their parameters, request fields and response fields (from the OpenAPI document of a running
node), configuration keys (from `config schema`), commands and flags (from `--help`), and metric names and labels.

Exit status: 0 if nothing is missing, 1 if something is missing or the binary fails, 2 for wrong arguments or if
compat/interfaces does not hold exactly one list.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from harness import processes, rest
from harness.waiting import TIMEOUT, poll

LISTS = Path(__file__).resolve().parent / "interfaces"
API_KEY = "k:interfaces-secret-0123"

# Maps the name of a route, metric or command to its fields, labels or flags.
Section = dict[str, list[str]]


def commands(binary: Path, path: tuple[str, ...] = ()) -> Section:
    """The flags of a command and of all its subcommands."""
    text = processes.output_of(binary, *path, "--help")
    options = text.split("Options:", 1)[-1].split("Examples:")[0]
    found = {" ".join(path): sorted(set(re.findall(r"(?<![\w-])--[a-z][a-z0-9-]+", options)))}
    listing = re.search(r"^Commands:\n(.*?)(\n\n|\Z)", text, re.DOTALL | re.MULTILINE)
    if listing:
        for name in re.findall(r"^  ([a-z][a-z0-9-]*)", listing[1], re.MULTILINE):
            if name != "help":
                found.update(commands(binary, (*path, name)))
    return found


def field_paths(schema: Any, document: Any, path: str = "", visited: tuple[str, ...] = ()) -> set[str]:
    """The paths of all fields of a JSON schema. References are resolved in `document`."""
    if not isinstance(schema, dict):
        return set()
    if "$ref" in schema:
        reference = schema["$ref"]
        if reference in visited:
            return set()
        target = document
        for part in reference.lstrip("#/").split("/"):
            target = target.get(part, {})
        return field_paths(target, document, path, (*visited, reference))
    paths = set()
    for name, child in schema.get("properties", {}).items():
        paths.add(f"{path}.{name}")
        paths |= field_paths(child, document, f"{path}.{name}", visited)
    for keyword in ("items", "additionalProperties"):
        paths |= field_paths(schema.get(keyword), document, f"{path}[]", visited)
    for keyword in ("allOf", "anyOf", "oneOf"):
        for child in schema.get(keyword, []):
            paths |= field_paths(child, document, path, visited)
    return paths


def content_fields(label: str, message: dict[str, Any], openapi: Any) -> set[str]:
    """The labelled fields of an OpenAPI request body or response."""
    return {
        f"{label} {field}"
        for media in message.get("content", {}).values()
        for field in field_paths(media.get("schema"), openapi)
    }


def routes(openapi: Any) -> Section:
    """The parameters, request fields and success response fields of each route."""
    found = {}
    for path, methods in openapi["paths"].items():
        for method, operation in methods.items():
            if not isinstance(operation, dict) or "responses" not in operation:
                continue
            parts = {f"{item['in']} {item['name']}" for item in operation.get("parameters", []) if "name" in item}
            parts |= content_fields("body", operation.get("requestBody", {}), openapi)
            for status, response in operation["responses"].items():
                if status.startswith("2"):
                    parts |= content_fields("answer", response, openapi)
            found[f"{method.upper()} {path}"] = sorted(parts)
    return found


def metrics(exposition: str) -> Section:
    """The label names of each metric in Prometheus text format."""
    labels: dict[str, set[str]] = {}
    for line in exposition.splitlines():
        sample = re.match(r"([a-zA-Z_:]\w*)(?:\{(.*)\})? ", line)
        if sample:
            labels.setdefault(sample[1], set()).update(re.findall(r'(\w+)="', sample[2] or ""))
    return {name: sorted(names) for name, names in labels.items()}


def fetch(node: subprocess.Popen[bytes], folder: Path, path: str) -> Any:
    """Returns the body of a GET request. Retries while the node is starting or busy."""

    def attempt() -> rest.Response:
        if node.poll() is not None:
            raise RuntimeError(f"the node exited with {node.returncode}:\n{processes.log_tail(folder / 'node.log')}")
        try:
            address = json.loads((folder / "data" / "addresses.json").read_bytes())["api"]
        except (FileNotFoundError, ValueError):
            return rest.Response(rest.NO_RESPONSE, f"no addresses.json after {TIMEOUT:.0f} s")
        return rest.request(f"http://{address}{path}", rest.basic_auth(API_KEY))

    response = poll(attempt, lambda response: response.status not in (rest.NO_RESPONSE, 503), interval=0.1)
    if response.status != 200:
        raise RuntimeError(f"GET {path} failed: {response}")
    return response.body


def query_node(binary: Path) -> tuple[Any, str]:
    """Starts a temporary node and returns its OpenAPI document and its metrics."""
    folder = processes.temporary_folder("spanmq-interfaces-")
    (folder / "keys").write_text(f"{API_KEY}:administrator\n")
    (folder / "node.conf").write_text("api_key.bootstrap_file = keys\n")
    command = [str(binary), "start", "--dev", "--init", "--config", "node.conf", "--data-dir", "data"]
    for flag in ("--listen-mqtt", "--listen-cluster", "--listen-api"):
        command += [flag, "127.0.0.1:0"]
    node = processes.spawn(command, folder, folder / "node.log")
    try:
        fetch(node, folder, "/api/v5/readyz")
        return fetch(node, folder, "/api-docs/openapi.json"), fetch(node, folder, "/api/v5/prometheus/stats")
    finally:
        processes.kill(node)
        shutil.rmtree(folder)


def interfaces(binary: Path) -> dict[str, Section]:
    openapi, exposition = query_node(binary)
    schema = json.loads(processes.output_of(binary, "config", "schema"))
    return {
        "rest": routes(openapi),
        "metrics": metrics(exposition),
        "config": {"": sorted(field_paths(schema, schema))},
        "commands": commands(binary),
    }


def compare(current: dict[str, Section], recorded_list: Path) -> bool:
    """Prints each recorded item that is missing, then a summary. Returns whether nothing is missing."""
    total = 0
    missing = []
    for kind, section in json.loads(recorded_list.read_bytes()).items():
        for name, parts in section.items():
            total += 1 + len(parts)
            label = f"{kind} {name}".strip()
            if name in current[kind]:
                missing += [f"{label}: {part}" for part in parts if part not in current[kind][name]]
            else:
                missing.append(label)
    for item in missing:
        print(f"  FAIL {recorded_list.name}: missing {item}")
    print(f"{'FAIL' if missing else 'ok  '} {recorded_list.name}: {len(missing)} of {total} items missing", flush=True)
    return not missing


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BIN", type=processes.executable, help="the spanmq binary to check")
    parser.add_argument("--record", metavar="VERSION", help="replace the list with VERSION.json instead of checking")
    options = parser.parse_args()

    recorded_lists = sorted(LISTS.glob("*.json"))
    if len(recorded_lists) != 1:
        parser.error(f"{LISTS} must hold only the list of the latest release, but has {len(recorded_lists)} lists")
    latest = recorded_lists[0]
    if options.record == latest.stem:
        parser.error(f"{latest} exists, and a release is recorded only once")

    processes.clean_up_on_signals()
    try:
        current = interfaces(options.binary)
    except RuntimeError as error:
        parser.exit(1, f"error: {error}\n")
    if options.record:
        new_list = LISTS / f"{options.record}.json"
        new_list.write_text(json.dumps(current, indent=0, sort_keys=True))
        latest.unlink()
        print(f"replaced {latest.name} with {new_list}")
        return 0
    return 0 if compare(current, latest) else 1


if __name__ == "__main__":
    sys.exit(main())
