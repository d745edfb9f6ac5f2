"""The lines between the clusters: TCP relays that a run can cut."""

import asyncio
import contextlib
import functools
import threading

from harness.nodes import Ports


class Relay:
    """Forwards connections from the port `relay-NODE` to the port `tls-NODE`, while its `with` block lasts."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._cut: frozenset[str] = frozenset()
        self._connections: dict[asyncio.StreamWriter, str] = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._servers: list[asyncio.Server] = []

    def __enter__(self) -> "Relay":
        self._loop.run_until_complete(self._listen())
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def addresses(self, *nodes: str) -> str:
        """The `server` of a link to these nodes."""
        return ",".join(f"127.0.0.1:{self._ports.other(f'relay-{node}')}" for node in nodes)

    def cut(self, *nodes: str) -> None:
        """Breaks the connections to these nodes, and closes new ones until `restore`."""
        asyncio.run_coroutine_threadsafe(self._set_cut(frozenset(nodes)), self._loop).result()

    def restore(self) -> None:
        self.cut()

    async def _listen(self) -> None:
        for node in self._ports.nodes:
            serve = functools.partial(self._serve, node)
            self._servers.append(await asyncio.start_server(serve, "127.0.0.1", self._ports.other(f"relay-{node}")))

    async def _set_cut(self, nodes: frozenset[str]) -> None:
        self._cut = nodes
        for writer, node in self._connections.items():
            if node in nodes:
                writer.transport.abort()

    async def _close(self) -> None:
        for server in self._servers:
            server.close()
        await self._set_cut(frozenset(self._ports.nodes))
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    async def _serve(self, node: str, from_link: asyncio.StreamReader, to_link: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_link), contextlib.suppress(OSError):
            if node in self._cut:
                return
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self._ports.other(f"tls-{node}"))
            with contextlib.closing(to_node):
                if node in self._cut:
                    return
                self._connections |= {to_link: node, to_node: node}
                await asyncio.gather(_copy(from_link, to_node), _copy(from_node, to_link))
                del self._connections[to_link], self._connections[to_node]


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
