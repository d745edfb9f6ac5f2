"""Measures what typical loads write to the disk of a single node, as docs/sizing.md shows it.

Usage: python3 bench/writes_per_day.py target/release/spanmq [SECONDS]
Needs Linux and root. Each load gets its own node on its own ext4 loop device, and all run at once.
The figures are the device's, so they include the file system's journal.
"""

import contextlib
import json
import os
import pathlib
import socket
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

RATE, TOPICS, PAYLOAD, DAY = 10, 50, 100, 86_400
# The name, the node's configuration, and the load: QoS, retain flag, and a persistent subscriber.
LOADS = [
    ("idle", "", None),
    ("QoS 0", "", (0, False, False)),
    ("retained, QoS 0", "", (0, True, False)),
    ("retained, QoS 1", "", (1, True, False)),
    ("QoS 1 to a persistent session", "", (1, False, True)),
    ("the same with local_fsync", "durability = local_fsync", (1, False, True)),
]


def text(value):
    return struct.pack(">H", len(value)) + value.encode()


class Client:
    """An MQTT 3.1.1 client for packets of less than 128 bytes."""

    def __init__(self, port, name, clean):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.input = self.socket.makefile("rb")
        self.send(0x10, text("MQTT") + bytes([4, 2 * clean, 0, 0]) + text(name))
        self.read()

    def send(self, first, body):
        self.socket.sendall(bytes([first, len(body)]) + body)

    def read(self):
        return self.input.read(self.input.read(2)[1])


def publish(port, load, seconds, begin):
    qos, retain, has_subscriber = load or (0, False, False)
    source = Client(port, "source", True)
    if has_subscriber:
        reader = Client(port, "reader", False)
        reader.send(0x82, b"\0\1" + text("value/#") + b"\1")
        reader.read()
    time.sleep(5)
    begin()
    start = time.monotonic()
    for number in range(seconds * RATE):
        if load:
            head = text(f"value/{number % TOPICS:02}") + b"\0\1" * qos
            source.send(0x30 | qos << 1 | retain, head + os.urandom(PAYLOAD))
        if qos:
            source.read()
        if has_subscriber:
            reader.send(0x40, reader.read()[10:12])
        time.sleep(max(0, start + (number + 1) / RATE - time.monotonic()))


@contextlib.contextmanager
def disk():
    """Yields a folder on a new file system, and a function that reads its flushes and bytes written."""
    with tempfile.TemporaryDirectory() as outer:
        image, folder = pathlib.Path(outer, "image"), pathlib.Path(outer, "disk")
        folder.mkdir()
        options = ["-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"]
        subprocess.run(["mkfs.ext4", *options, image, "1G"], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["mount", "-o", "loop", image, folder], check=True)
        device = folder.stat().st_dev

        def counters():
            subprocess.run(["sync", "-f", folder], check=True)
            stat = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
            fields = stat.read_text().split()
            return int(fields[15]), int(fields[6]) * 512

        try:
            yield folder, counters
        finally:
            subprocess.run(["umount", folder], check=True)


def measure(binary, seconds, name, config, load):
    with disk() as (folder, counters):
        (folder / "conf").write_text(config)
        command = [binary, "start", "--dev", "--init", "--config", folder / "conf", "--data-dir", folder / "data"]
        command += [word for kind in ("mqtt", "api", "cluster") for word in (f"--listen-{kind}", "127.0.0.1:0")]
        node, before = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL), []
        try:
            time.sleep(20)
            address = next(iter(json.loads((folder / "data/addresses.json").read_text())["mqtt"].values()))
            publish(int(address.rsplit(":", 1)[1]), load, seconds, lambda: before.extend(counters()))
            flushes, size = (after - start for after, start in zip(counters(), before))
        finally:
            node.terminate()
            node.wait()
    flushes = max(0, flushes - 1)  # Reading the counters causes one.
    return f"| {name} | {flushes * DAY // seconds:,} | {size * DAY / seconds / 1e6:,.0f} MB |"


if __name__ == "__main__":
    duration = int(sys.argv[2]) if len(sys.argv) > 2 else 120
    with ThreadPoolExecutor(len(LOADS)) as pool:
        print("| load | flushes a day | written a day |\n|---|---|---|")
        print(*pool.map(lambda load: measure(sys.argv[1], duration, *load), LOADS), sep="\n")
