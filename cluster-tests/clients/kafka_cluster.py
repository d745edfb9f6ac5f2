"""Three brokers of librdkafka's mock cluster, each behind a proxy that can require TLS and SASL.

The mock supports neither. The proxies handle the two SASL requests themselves, with scramp for
SCRAM, and forward all others. They can also be slow, silent or lose responses. Prints the bootstrap
servers, then runs each command from standard input and prints `ok`, or the result of a query.
"""

import argparse
import ctypes
import glob
import importlib.util
import socket
import ssl
import struct
import sys
import threading
import time
from ctypes import c_char_p, c_int, c_size_t, c_void_p

import scramp

BROKERS = (1, 2, 3)
PRODUCE, METADATA, SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = 0, 3, 17, 18, 36
UNSUPPORTED_SASL_MECHANISM, UNSUPPORTED_VERSION, SASL_AUTHENTICATION_FAILED = 33, 35, 58
USER, PASSWORD = "plant", "s3cret, with a comma"

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--sasl", help="SASL mechanism of the user `plant`; `reader` always uses PLAIN")
parser.add_argument("--tls", nargs=3, metavar=("CERTIFICATE", "KEY", "CLIENT_CA"))
parser.add_argument("--small-buffers", action="store_true", help="let TCP show the pace of `rate`")
args = parser.parse_args()

package = importlib.util.find_spec("confluent_kafka").submodule_search_locations[0]
library = ctypes.CDLL(glob.glob(package + ".libs/librdkafka*")[0])
for constructor in (library.rd_kafka_conf_new, library.rd_kafka_new, library.rd_kafka_mock_cluster_new):
    constructor.restype = c_void_p
library.rd_kafka_mock_cluster_bootstraps.restype = c_char_p
settings = c_void_p(library.rd_kafka_conf_new())
library.rd_kafka_conf_set(settings, b"log_level", b"3", None, c_size_t(0))
handle = c_void_p(library.rd_kafka_new(0, settings, None, c_size_t(0)))
cluster = c_void_p(library.rd_kafka_mock_cluster_new(handle, len(BROKERS)))


def mock(name, *arguments):
    return getattr(library, "rd_kafka_mock_" + name)(cluster, *arguments)


class Line:
    """The state of the proxies. `answered` is kept from the first lost response on."""

    bytes_per_s, silent, responses_to_lose, answered = 0, (), 0, None
    lock, traffic, produce_requests = threading.Lock(), [0, 0], 0
    # The last response to each Metadata request, and the broker that only repeats these.
    metadata, outdated = {}, None


def metered(direction, frame):
    with Line.lock:
        Line.traffic[direction] += 4 + len(frame)
    return frame


def read_frame(stream, is_paced=False):
    (size,) = struct.unpack(">i", stream.read(4))
    frame = b""
    while is_paced and Line.bytes_per_s and size - len(frame) > 1024 and (piece := stream.read(1024)):
        frame += piece
        time.sleep(len(piece) / Line.bytes_per_s)
    return frame + stream.read(size - len(frame))


def write_frame(connection, frame):
    connection.sendall(struct.pack(">i", len(frame)) + frame)


def with_sasl(response):
    """Adds the two SASL API keys to an ApiVersions response."""
    added = [struct.pack(">hhh", key, 0, 1) for key in (SASL_HANDSHAKE, SASL_AUTHENTICATE)]
    (count,) = struct.unpack(">i", response[6:10])
    return response[:6] + struct.pack(">i", count + 2) + b"".join(added) + response[10:]


def login(name):
    """The SASL exchange as a generator: takes each client message, yields `(response, is_last)`."""
    first = yield
    if name == "PLAIN":
        _, user, password = first.decode().split("\0")
        assert password == PASSWORD and (user, name) in ((USER, args.sasl), ("reader", "PLAIN"))
        yield b"", True
    mechanism = scramp.ScramMechanism(args.sasl)
    server = mechanism.make_server(lambda user: {USER: mechanism.make_auth_info(PASSWORD)}[user])
    server.set_client_first(first.decode())
    server.set_client_final((yield server.get_server_first().encode(), False).decode())
    yield server.get_server_final().encode(), True


def serve(client, number, broker):
    upstream = socket.create_connection(broker)
    upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    requests, responses = client.makefile("rb"), upstream.makefile("rb")
    steps, is_logged_in = None, not args.sasl
    while True:
        request = metered(0, read_frame(requests, is_paced=True))
        if number in Line.silent:
            continue
        key, version, correlation, name_bytes = struct.unpack(">hhih", request[:10])
        body, head = request[10 + max(name_bytes, 0) :], struct.pack(">i", correlation)
        with Line.lock:
            Line.produce_requests += key == PRODUCE
        if key == API_VERSIONS and version > 2:
            # The mock also rejects these versions, but not in the format of KIP-511.
            write_frame(client, head + struct.pack(">hihhh", UNSUPPORTED_VERSION, 1, key, 0, 2))
        elif key == SASL_HANDSHAKE:
            name, steps = args.sasl.encode(), login(body[2:].decode())
            next(steps)
            error = 0 if body[2:] in (name, b"PLAIN") else UNSUPPORTED_SASL_MECHANISM
            write_frame(client, head + struct.pack(">hih", error, 1, len(name)) + name)
        elif key == SASL_AUTHENTICATE:
            try:
                (answer, is_logged_in), error = steps.send(body[4:]), 0
            except (AssertionError, KeyError, scramp.ScramException):
                answer, error = b"", SASL_AUTHENTICATION_FAILED
            lifetime = bytes(8 if version >= 1 else 0)
            write_frame(client, head + struct.pack(">hhi", error, -1, len(answer)) + answer + lifetime)
        elif key == PRODUCE and is_logged_in and Line.answered is not None:
            # Kafka discards a batch that it already has, which the mock does not.
            if body not in Line.answered:
                write_frame(upstream, request)
                Line.answered[body] = read_frame(responses)[4:]
            if Line.responses_to_lose:
                Line.responses_to_lose -= 1
                return
            write_frame(client, head + Line.answered[body])
        elif key == METADATA and number == Line.outdated and body in Line.metadata:
            write_frame(client, head + Line.metadata[body])
        elif key == API_VERSIONS or is_logged_in:
            write_frame(upstream, request)
            response = metered(1, read_frame(responses))
            if key == METADATA and Line.outdated is None:
                Line.metadata[body] = response[4:]
            write_frame(client, with_sasl(response) if key == API_VERSIONS and args.sasl else response)
        else:
            return


def accept(client, number, broker):
    try:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if args.tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*args.tls[:2])
            context.load_verify_locations(args.tls[2])
            context.verify_mode = ssl.CERT_REQUIRED
            client = context.wrap_socket(client, server_side=True)
        serve(client, number, broker)
    except (OSError, struct.error):
        pass
    finally:
        client.close()


def listen(proxy, number, broker):
    while True:
        threading.Thread(target=accept, args=(proxy.accept()[0], number, broker), daemon=True).start()


def run_command(command, *words):
    topic = words[0].encode() if words else b""
    if command in ("down", "up"):
        for broker in words or BROKERS:
            mock("broker_set_" + command, int(broker))
    elif command == "topic":
        mock("topic_delete", topic)
        mock("topic_create", topic, int(words[1]), len(BROKERS))
    elif command == "leader":
        mock("partition_set_leader", topic, int(words[1]), int(words[2]))
    elif command == "topic-error":
        mock("topic_set_error", topic, int(words[1]))
    elif command == "produce-errors" and not words:
        mock("clear_request_errors", PRODUCE)
    elif command == "produce-errors":
        errors = (c_int * len(words))(*map(int, words))
        mock("push_request_errors_array", PRODUCE, c_size_t(len(words)), errors)
    elif command == "rate":
        Line.bytes_per_s = int(words[0])
    elif command == "silent":
        Line.silent = [int(broker) for broker in words]
    elif command == "outdated":
        Line.outdated = int(words[0])
    elif command == "lose-responses":
        Line.answered, Line.responses_to_lose = {}, int(words[0])
    elif command == "traffic":
        return Line.traffic
    elif command == "produce-requests":
        return Line.produce_requests
    else:
        sys.exit("no such command: " + command)
    return "ok"


servers = mock("cluster_bootstraps").decode().split(",")
for number, address in zip(BROKERS, servers):
    proxy = socket.create_server(("127.0.0.1", 0))
    if args.small_buffers:
        proxy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    host, port = address.split(":")
    threading.Thread(target=listen, args=(proxy, number, (host, int(port))), daemon=True).start()
    mock("broker_set_host_port", number, b"127.0.0.1", proxy.getsockname()[1])
    servers[number - 1] = f"127.0.0.1:{proxy.getsockname()[1]}"
print(",".join(servers), flush=True)
for line in sys.stdin:
    print(run_command(*line.split()), flush=True)
