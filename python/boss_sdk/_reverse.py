"""Reverse port forwarding: a port on the loopback interface of sandboxes leads to this program."""

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Self

import grpc

from . import _ports, _schema
from ._client import AsyncClient
from ._errors import ApiError, BossError, NotFound, PermissionDenied, Unavailable
from ._pod import Pod
from ._transport import receive, send

_METHOD = "Pods/ReverseForward"
_log = logging.getLogger("boss_sdk")


@dataclass(frozen=True)
class Caller:
    """The sandbox that has opened a connection."""

    name: str
    id: str


Address = int | tuple[str, int]
# A function chooses the address for each connection, or rejects it with None. It must not block.
Target = Address | Callable[[Caller], Address | None]


class AsyncReverseForward:
    """An open reverse forward. Leaving its `async with` block closes it.

    Problems of single sandboxes go to the logger `boss_sdk`. `error` is set if the permission is revoked.
    """

    def __init__(self, client: AsyncClient, port: int, target: Target | None, selector: str = "") -> None:
        self.error: BossError | None = None
        self._client = client
        self._target = port if target is None else target
        self._selector = selector
        self._fields = {"namespace": client.namespace, "port": port, "id": os.urandom(16).hex()}
        self._sandboxes: set[str] = set()
        self._callers: dict[tuple[Any, ...], Caller] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def caller(self, peer: tuple[Any, ...]) -> Caller | None:
        """Returns the sandbox behind a peer address of your server, once that connection has sent data."""
        return self._callers.get((peer[0].removeprefix("::ffff:"), peer[1]))

    async def close(self) -> None:
        """Closes the port and its connections."""
        self._client._forwards.discard(self)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _start(self, pod: Pod | None) -> Self:
        try:
            await self._add(pod)
            if pod:
                await self._confirm(pod)
        except BaseException:
            await self.close()
            raise
        return self

    async def _add(self, pod: Pod | None) -> None:
        call = await self._client._transport.retry(lambda: self._open(pod))
        self._sandboxes.add(pod.id if pod else "")
        self._client._forwards.add(self)
        self._spawn(self._follow(pod, call)).add_done_callback(lambda _: call.cancel())

    async def _open(self, pod: Pod | None, confirm: bool = False) -> Any:
        name = pod.target["name"] if pod else ""
        request = _schema.message("ReverseForwardRequest", **self._fields, name=name, label_selector=self._selector, confirm=confirm)
        call = self._client._transport.open_long("unary_stream", _METHOD, request, uid=pod.id if pod else "")
        try:
            # The first event confirms the call.
            await receive(call)
        except BaseException:
            call.cancel()
            raise
        return call

    async def _confirm(self, pod: Pod) -> None:
        (await pod.retry(lambda: self._open(pod, confirm=True))).cancel()

    async def _follow(self, pod: Pod | None, call: Any) -> None:
        try:
            while True:
                with contextlib.suppress(Unavailable, grpc.aio.AioRpcError):
                    while True:
                        event = await receive(call)
                        if event.connection:
                            self._spawn(self._accept(event))
                        elif event.problem:
                            _log.warning("sandbox %s: %s", event.name, event.problem)
                call = await self._reopen(pod)
        except NotFound:
            pass
        except PermissionDenied as error:
            self.error = error
            _log.error("the reverse forward of port %s has ended: %s", self._fields["port"], error)
        finally:
            call.cancel()
            self._sandboxes.discard(pod.id if pod else "")
            if not self._sandboxes:
                self._client._forwards.discard(self)

    async def _reopen(self, pod: Pod | None) -> Any:
        await asyncio.sleep(0.02)
        while True:
            try:
                return await self._client._transport.retry(lambda: self._open(pod))
            except (NotFound, PermissionDenied):
                raise
            except BossError as error:
                _log.warning("the reverse forward of port %s is reconnecting: %s", self._fields["port"], error)
                await asyncio.sleep(1)

    async def _accept(self, event: Any) -> None:
        caller = Caller(event.name, event.sandbox_id)
        call = self._client._transport.open_long("stream_stream", "Pods/PortForward", uid=caller.id)
        try:
            accept = {**self._fields, "name": caller.name, "connection": event.connection}
            await send(call, _schema.message("PortForwardRequest", accept=accept))
            await receive(call)
            address = self._target(caller) if callable(self._target) else self._target
            if address is not None:
                await self._relay(call, caller, await _connect(address))
        except (Unavailable, grpc.aio.AioRpcError):
            # If the connection still waits, it is announced again.
            pass
        except Exception as error:  # noqa: BLE001 (the target may be the user's function)
            _log.warning("sandbox %s: cannot connect to the target: %r", caller.name, error)
        finally:
            call.cancel()

    async def _relay(self, call: Any, caller: Caller, target: socket.socket) -> None:
        peer = target.getsockname()[:2]
        self._callers[peer] = caller
        try:
            await _ports.relay(call, target)
        finally:
            self._callers.pop(peer, None)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


async def _connect(address: Address) -> socket.socket:
    host, port = ("localhost", address) if isinstance(address, int) else address
    if host == "localhost":
        try:
            return await _connect(("127.0.0.1", port))
        except ConnectionRefusedError:
            with contextlib.suppress(OSError):
                return await _connect(("::1", port))
            raise
    target = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        target.setblocking(False)
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Without it, connections to different targets could share the port that identifies the caller.
        target.bind(("", 0))
        await asyncio.get_running_loop().sock_connect(target, (host, port))
    except BaseException:
        target.close()
        raise
    return target


async def confirm(pod: Pod) -> None:
    """Waits until the pod listens for the client's forwards. A port that is in use does not keep commands from running."""
    for forward in list(pod.client._forwards):
        if forward._selector or pod.id in forward._sandboxes:
            with contextlib.suppress(ApiError):
                await forward._confirm(pod)


async def inherit(source: Pod, fork: Pod) -> None:
    """Extends the forwards of a sandbox to its fork."""
    for forward in list(source.client._forwards):
        if source.id in forward._sandboxes:
            await forward._add(fork)
