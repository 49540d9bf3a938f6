"""Connections to the ports of a sandbox."""

import asyncio
import contextlib
import socket
from typing import Any
from urllib.parse import urlsplit

import grpc

from . import _schema
from ._archive import CHUNK_BYTES
from ._errors import ApiError, Unavailable
from ._pod import Pod
from ._transport import receive, send

# The event loop keeps only weak references to tasks.
_relays: set[asyncio.Task[None]] = set()


async def url(pod: Pod, port: int, lifetime_seconds: int) -> str:
    metadata = pod.cached.metadata
    request = {**pod.target, "uid": pod.id, "port": port, "lifetime_seconds": lifetime_seconds}
    # Tokens are not stored, so a retry is safe.
    response = await pod.client._transport.read("Tokens/CreateForSandbox", **request)
    if not response.proxy_url:
        raise ApiError("this cluster has no proxy: see docs/sandboxes/proxy.md, or use connect()", "NO_PROXY")
    proxy = urlsplit(response.proxy_url)
    host = f"{port}-{metadata.name}.{metadata.namespace}.{proxy.netloc}"
    return f"{proxy.scheme}://{host}/?boss_token={response.token.token}"


async def connect(pod: Pod, port: int) -> socket.socket:
    """Returns one end of a socket pair. Unlike a local port, it is not accessible to other users of this machine."""

    async def attempt() -> Any:
        call = pod.open("stream_stream", "Pods/PortForward")
        await send(call, _schema.message("PortForwardRequest", start={**pod.target, "port": port}))
        await receive(call)
        return call

    call = await pod.retry(attempt)
    caller_socket, relay_socket = socket.socketpair()
    task = asyncio.create_task(relay(call, relay_socket))
    _relays.add(task)
    task.add_done_callback(_relays.discard)
    return caller_socket


async def relay(call: Any, relay_socket: socket.socket) -> None:
    """Copies between a PortForward call and a socket, and closes both."""
    loop = asyncio.get_running_loop()
    relay_socket.setblocking(False)

    async def forward_to_pod() -> None:
        with contextlib.suppress(OSError):
            while data := await loop.sock_recv(relay_socket, CHUNK_BYTES):
                if not await send(call, _schema.message("PortForwardRequest", data=data)):
                    return
            await send(call, _schema.message("PortForwardRequest", end={}))
            return
        # Without `end`, the connection of a reverse forward is reset.
        with contextlib.suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
            await call.done_writing()

    sender = asyncio.create_task(forward_to_pod())
    try:
        with contextlib.suppress(OSError, Unavailable, grpc.aio.AioRpcError):
            while not (response := await receive(call)).HasField("end"):
                await loop.sock_sendall(relay_socket, response.data)
            relay_socket.shutdown(socket.SHUT_WR)
            await sender
            await call.done_writing()
            await call.code()
    finally:
        sender.cancel()
        call.cancel()
        await asyncio.wait([sender])
        relay_socket.close()
