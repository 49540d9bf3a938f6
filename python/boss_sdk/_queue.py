"""Waits in the scheduler's queue. All waiting calls of a client share one Lease and one watch."""

import asyncio
import contextlib
import logging
import math
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from typing import Any

from . import _options, _schema
from ._client import AsyncClient
from ._errors import BossError, InfrastructureError, NotFound, NotStarted
from ._options import Duration, QueueStatus
from ._pod import Pod, is_ready
from ._transport import receive

OnQueue = Callable[[QueueStatus], object]

# How long the requests of a client that has died stay in the queue.
_LEASE_SECONDS = 30
_POLL_SECONDS_MAX = 30
_TIMEOUT_SECONDS_MAX = 2**32 - 1
_AUTOMATIC = "boss.dev/automatic-hibernation"
_LOG = logging.getLogger("boss_sdk")


class _Session:
    """The Lease and the watch, while any call of the client waits."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.calls = 0
        self.creating_group = asyncio.Lock()
        self.changed: dict[str, asyncio.Event] = {}
        spec = {"holder": f"process {os.getpid()}", "duration_seconds": _LEASE_SECONDS}
        lease = _schema.message("Lease", metadata={"name": _options.unique_name("queue")}, spec=spec)
        self.lease = asyncio.create_task(client._create(lease))
        self.tasks = asyncio.create_task(self._renew()), asyncio.create_task(self._watch())

    async def _renew(self) -> None:
        lease = await self.lease
        while True:
            await asyncio.sleep(_LEASE_SECONDS / 6)
            try:
                await self.client._patch(lease, {})
            except NotFound:
                return self.detach()
            except BossError as error:
                _LOG.warning("failed to renew the Lease of the queued sandboxes: %s", error)

    async def _watch(self) -> None:
        """Watches the pods that have no node. A pod that is admitted leaves this selection."""
        transport = self.client._transport
        query = {"kind": "Pod", "namespace": self.client.namespace, "field_selector": "spec.nodeName="}

        async def attempt() -> None:
            revision = (await transport.read("Auth/WhoAmI")).revision
            for changed in self.changed.values():
                changed.set()
            request = _schema.message("WatchRequest", **query, from_revision=revision)
            call = transport.open("unary_stream", "Registry/Watch", request)
            try:
                while True:
                    if event := self.changed.get((await receive(call)).event.object.pod.metadata.name):
                        event.set()
            finally:
                call.cancel()

        while True:
            with contextlib.suppress(BossError):
                await transport.retry(attempt)
            await asyncio.sleep(1)

    def detach(self) -> None:
        if _sessions.get(self.client) is self:
            del _sessions[self.client]


_sessions: dict[AsyncClient, _Session] = {}


@dataclass
class Waiter:
    """One call's use of the queue. `request` is the value of `spec.queue`, or None if the call does not wait."""

    request: dict[str, Any] | None = None
    session: _Session | None = None
    on_queue: OnQueue | None = None
    deadline: float = float("inf")
    status: QueueStatus | None = None

    def creating(self, count: int) -> contextlib.AbstractAsyncContextManager[None]:
        """Keeps the pods of a group together in the queue. Servers of 0.5.0 could give interleaved groups too few places."""
        return self.session.creating_group if self.session and count > 1 else contextlib.nullcontext()

    async def admit(self, pods: Iterable[Pod], start_timeout: asyncio.Timeout) -> None:
        """Waits until the new pods are admitted. That time does not count toward `start_timeout`."""
        if self.session is None:
            return
        clock = asyncio.get_running_loop().time
        remaining = (start_timeout.when() or 0) - clock()
        start_timeout.reschedule(None)
        for pod in pods:
            async with self._reporting(pod):
                await self._admit_one(self.session, pod)
            # This raises for a pod that the scheduler has rejected.
            is_ready(pod.cached)
        start_timeout.reschedule(clock() + remaining)

    async def _admit_one(self, session: _Session, pod: Pod) -> None:
        name = pod.cached.metadata.name
        changed = session.changed[name] = asyncio.Event()
        try:
            while _is_queued(pod.cached) and _is_queued(await pod.refresh()):
                await changed.wait()
                changed.clear()
        except InfrastructureError as error:
            if error.reason == "Deleted":
                self._check_deadline(name)
            raise
        finally:
            session.changed.pop(name, None)

    async def resume(self, pod: Pod) -> None:
        """Waits until the scheduler has resumed a suspended or hibernated pod.

        A pod has one request. A second call waits for that of the first, and submits its own only when that is withdrawn.
        """
        if self.request is None or (state := (await pod.refresh()).spec.run_state) not in ("Suspended", "Hibernated"):
            return
        own = None
        try:
            async with self._reporting(pod):
                while pod.cached.spec.run_state == state and pod.cached.status.phase not in ("Succeeded", "Failed"):
                    self._check_deadline(pod.cached.metadata.name)
                    if not _is_awaited(pod.cached):
                        await self._submit(pod, self.request["lease_name"])
                        own = pod.cached.spec.queue
                    request = pod.cached.spec.queue
                    # The leader drops this call's own request in time.
                    await _wait_for_change(pod, None if request == own else self._remaining())
                    if request == own and not _is_awaited(pod.cached):
                        break
        except asyncio.CancelledError:
            with contextlib.suppress(BossError):
                if (await pod.refresh()).spec.queue == own:
                    # A pod that Boss has hibernated still resumes once the leader has dropped the request.
                    is_evicted = pod.cached.metadata.annotations.get(_AUTOMATIC, "").startswith("Eviction/")
                    await pod.patch({"spec": {"queue": {"timeoutSeconds": 1} if is_evicted else None}})
            raise
        if pod.cached.spec.run_state in ("Suspended", "Hibernated"):
            self._check_deadline(pod.cached.metadata.name)

    async def _submit(self, pod: Pod, lease_name: str) -> None:
        remaining = self._remaining()
        seconds = 0 if remaining is None else max(math.ceil(remaining), 1)
        await pod.patch({"spec": {"queue": {"resume": True, "timeoutSeconds": seconds, "leaseName": lease_name, "createdAt": None}}})

    def _remaining(self) -> float | None:
        return None if math.isinf(self.deadline) else self.deadline - time.monotonic()

    def _check_deadline(self, name: str) -> None:
        if time.monotonic() >= self.deadline:
            lacking = f": {self.status.message}" if self.status else ""
            raise NotStarted(f"sandbox {name} was not admitted in time{lacking}", "QueueTimeout") from None

    @contextlib.asynccontextmanager
    async def _reporting(self, pod: Pod) -> AsyncIterator[None]:
        task = asyncio.create_task(self._report(pod))
        try:
            yield
        finally:
            task.cancel()

    async def _report(self, pod: Pod) -> None:
        # If nobody listens, only the error after a timeout needs the status.
        if not (self.on_queue or _LOG.isEnabledFor(logging.INFO)):
            await asyncio.sleep(min(self.deadline - time.monotonic() - 2, _TIMEOUT_SECONDS_MAX))
        interval = 0.25
        while True:
            await asyncio.sleep(interval := min(interval * 2, _POLL_SECONDS_MAX))
            try:
                queues = (await pod.client._transport.read("Placement/ListQueue", **pod.target)).namespaces
            except BossError:
                continue
            for entry in (entry for queue in queues for entry in queue.entries):
                status = QueueStatus(entry.name, entry.position, entry.reason, entry.message)
                if status != self.status:
                    self.status = status
                    _LOG.info("sandbox %s has position %d in the queue: %s", entry.name, entry.position, entry.message)
                    if self.on_queue:
                        self.on_queue(status)


@contextlib.asynccontextmanager
async def waiter(client: AsyncClient, queue: Duration | bool, on_queue: OnQueue | None) -> AsyncIterator[Waiter]:
    """Keeps the call's requests in the queue during the block. `queue` is a time limit, or True for none."""
    if queue is False:
        if on_queue:
            raise ValueError("on_queue= needs queue=")
        yield Waiter()
        return
    seconds = 0 if queue is True else min(_options.whole_seconds(queue), _TIMEOUT_SECONDS_MAX)
    session = _sessions[client] = _sessions.get(client) or _Session(client)
    session.calls += 1
    try:
        request = {"timeout_seconds": seconds, "lease_name": (await asyncio.shield(session.lease)).metadata.name}
        yield Waiter(request, session, on_queue, time.monotonic() + (seconds or float("inf")))
    finally:
        session.calls -= 1
        if not session.calls:
            # The Lease expires by itself.
            session.detach()
            for task in session.tasks:
                task.cancel()


def _is_queued(pod: Any) -> bool:
    return bool(pod.spec.HasField("queue") and pod.status.phase not in ("Succeeded", "Failed"))


def _is_awaited(pod: Any) -> bool:
    """Whether the pod's request has a client, or a drain, that waits for it."""
    return bool(pod.spec.queue.timeout_seconds or pod.spec.queue.lease_name)


async def _wait_for_change(pod: Pod, seconds: float | None) -> None:
    request = pod.cached.spec.queue
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await pod.wait_until(lambda latest: not _is_queued(latest) or latest.spec.queue != request)
