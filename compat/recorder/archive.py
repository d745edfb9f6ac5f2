"""Packs the data folders of a finished recording."""

import gzip
import io
import json
import re
import tarfile
from pathlib import Path

from recorder.cluster import write_config
from recorder.recording import REMOTES, Recording

KINDS = {
    "stopped": "Three members with three copies of each session, stopped with SIGTERM.",
    "killed": (
        "Three members with three copies of each session. a3 was killed and its folder is lost.\n"
        "a1 and a2 took over and were then killed with SIGKILL under load."
    ),
    "one-copy": (
        "Two members, so one copy of each session. a2 was killed.\n"
        "a1 spooled messages for the sessions of a2 and was then killed with SIGKILL too."
    ),
}
README = """\
Data folders of spanmq {version}.
{description}

b1 is the remote of the cluster link, c1 the remote of the MQTT links, and s1 a site. Messages are buffered in both
directions. All passwords, keys and tokens were created for this archive. The nodes only listened on 127.0.0.1.
cluster.backup is a backup of the cluster of a1.

The folders are as the nodes left them, except that `reserve` is omitted and the boot id in `clock` is zeroed.
Sessions, messages and wills last at least 95 years. The open invitation lasts ten years, the maximum.

To check a newer spanmq against this archive, run compat/check_data.py.
"""


def write_archive(recording: Recording, destination: Path) -> None:
    folder = recording.nodes.folder
    for node in recording.archived_members + REMOTES:
        # A short `lost_after` spares the check a long wait for the wills and link messages of a dead member.
        write_config(recording, node, lost_after="3s")
        # Omit `reserve`, 2 MiB of incompressible data kept in case the disk fills. The node recreates it at start.
        (folder / "data" / node / "reserve").unlink(missing_ok=True)
        _erase_boot_id(folder / "data" / node / "clock")
    expected = json.dumps(recording.expected, ensure_ascii=False, separators=(",", ":"))
    (folder / "expected.json").write_text(expected, encoding="utf-8")
    (folder / "README").write_text(README.format(version=recording.version, description=KINDS[recording.kind]))

    # Packing in memory avoids leaving a partial archive behind when the script is interrupted.
    packed = io.BytesIO()
    with gzip.GzipFile("", "wb", 9, packed, mtime=0) as stream, tarfile.open(fileobj=stream, mode="w") as tar:
        for path in sorted(folder.iterdir()):
            if path.suffix != ".log":
                tar.add(path, path.name, filter=_anonymise)
    destination.write_bytes(packed.getvalue())


def _erase_boot_id(clock: Path) -> None:
    """Zeroes the second field of the `clock` file, which is the boot ID of the recording machine."""
    if clock.exists():
        fields = clock.read_text().split(" ")
        fields[1] = re.sub("[0-9a-f]", "0", fields[1])
        clock.write_text(" ".join(fields))


def _anonymise(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member
