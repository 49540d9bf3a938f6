"""The asynchronous sandbox, which the synchronous one wraps."""

import asyncio
import builtins
import contextlib
import copy
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Self, TypeVar, Unpack

from google.protobuf import json_format

from . import _client, _commands, _network, _options, _ports, _queue, _reverse, _schema, _snapshots, _suspension
from ._client import AsyncClient
from ._commands import AsyncCommand, Output, Result
from ._errors import ApiError, BossError, NotStarted, Unavailable
from ._files import AsyncFiles
from ._network import EgressEntry, NetworkOptions
from ._options import Duration, Options
from ._pod import Pod, is_ready
from ._reverse import AsyncReverseForward, Target

T = TypeVar("T")

_COUNT_MAX = 1000
_CONCURRENCY_MAX = 32
# The timeout includes the image pull.
_START_TIMEOUT = "10m"


class AsyncSandbox:
    """A running pod. Leaving its `async with` block deletes it."""

    def __init__(self, client: AsyncClient, pod: Any, warm: bool = False) -> None:
        self._pod = Pod(client, pod)
        self.name: str = pod.metadata.name
        self.warm = warm
        self.files = AsyncFiles(self._pod)

    def __repr__(self) -> str:
        return f"<sandbox {self.name}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.delete()

    @classmethod
    async def create(cls, image: str | None = None, *, client: AsyncClient | None = None, **options: Unpack[Options]) -> Self:
        """Creates or claims a sandbox, and waits until it runs."""
        return (await cls.create_many(1, image, client=client, **options))[0]

    @classmethod
    async def create_many(
        cls, count: int, image: str | None = None, *, client: AsyncClient | None = None, **options: Unpack[Options]
    ) -> builtins.list[Self]:
        """Creates up to 1,000 sandboxes: all of them, or none."""
        _options.check(image, options)
        _check_count(count)
        client = client or _client.default()
        timeout = _options.seconds(options.get("start_timeout", _START_TIMEOUT))
        if "pool" in options:
            return await cls._claim(client, count, options, timeout)
        if "name" in options and count > 1:
            raise ValueError("name= names one sandbox: use labels= for many")
        template = _options.build_template(image, options, await client._default_network())
        pod = _schema.message("Pod", metadata=template.metadata, spec=template.spec)
        async with _queue.waiter(client, options.get("queue", False), options.get("on_queue")) as waiter:
            pod.spec.MergeFrom(_schema.message("PodSpec", queue=waiter.request))
            if waiter.request and count > 1:
                pod.metadata.labels["boss.dev/queue-group"] = _options.unique_name("group")
                pod.metadata.labels["boss.dev/queue-group-size"] = str(count)
            return await cls._launch(client, pod, count, timeout, options.get("name"), waiter)

    @classmethod
    async def get(cls, name: str, *, client: AsyncClient | None = None) -> Self:
        """Returns an existing pod, however it was created."""
        client = client or _client.default()
        return cls(client, await client._get("Pod", name))

    @classmethod
    async def list(cls, selector: str, *, client: AsyncClient | None = None) -> builtins.list[Self]:
        """Lists the pods that a label selector such as `team=a` matches, except those that are being deleted."""
        client = client or _client.default()
        sandboxes = []
        token = b""
        query = {"kind": "Pod", "namespace": client.namespace, "label_selector": selector, "limit": 500}
        while True:
            page = await client._transport.read("Registry/List", **query, page_token=token)
            sandboxes += [cls(client, item.pod) for item in page.items if not item.pod.metadata.HasField("deletion_timestamp")]
            if not (token := page.next_page_token):
                return sandboxes

    @staticmethod
    async def create_pool(
        name: str, size: int, image: str | None = None, /, *, client: AsyncClient | None = None, **options: Unpack[Options]
    ) -> None:
        """Creates a SandboxPool that keeps `size` such sandboxes ready, and waits until it does."""
        _options.check(image, options)
        if unsupported := options.keys() & {"pool", "name", "expires", "idle", "queue", "on_queue"}:
            raise ValueError(f"{min(unsupported)}= cannot be used for a pool")
        client = client or _client.default()
        timeout = _options.seconds(options.get("start_timeout", _START_TIMEOUT))
        template = _options.build_template(image, {**options, "expires": None}, await client._default_network())
        spec = {"template": template, "buffer": size}
        pool = await client._create(_schema.message("SandboxPool", metadata={"name": name}, spec=spec))
        try:
            await asyncio.wait_for(client._wait_until(pool, lambda latest: latest.status.ready >= size), timeout)
        except TimeoutError:
            await client._delete("SandboxPool", name, pool.metadata.uid)
            raise NotStarted(f"pool {name} is not ready after {timeout:g} s", "TIMEOUT") from None

    async def run(
        self,
        command: str | Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str = "",
        user: str = "",
        input: bytes | str | None = None,
        timeout: Duration | None = None,
        check: bool = False,
        on_output: Callable[[Output], object] | None = None,
        limit: int = _commands.OUTPUT_BYTES_MAX,
    ) -> Result:
        """Runs a command once, to completion. A string is run by `sh -c`. An interrupted call kills the command."""
        running = AsyncCommand(self._pod, spec=_commands.build_spec(command, env, cwd, user, timeout, input is not None))
        try:
            await running._start()
            waiting = running.wait(check=check, on_output=on_output, limit=limit)
            if input is None:
                return await waiting
            tasks = asyncio.create_task(waiting), asyncio.create_task(running._send_input(input))
            try:
                return (await asyncio.gather(*tasks))[0]
            finally:
                for task in tasks:
                    task.cancel()
        except BaseException:
            await running._abort()
            raise

    async def start(
        self,
        command: str | Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str = "",
        user: str = "",
        stdin: bool = False,
        timeout: Duration | None = None,
        backpressure: bool = False,
    ) -> AsyncCommand:
        """Starts a command that keeps running without this program. With `backpressure`, it also waits for the first read."""
        running = AsyncCommand(self._pod, spec=_commands.build_spec(command, env, cwd, user, timeout, stdin))
        await running._start()
        if backpressure:
            running._hold_stream()
        else:
            running._close_stream()
        return running

    def command(self, id: str) -> AsyncCommand:
        """Returns a command that was started earlier, with its output from the beginning."""
        return AsyncCommand(self._pod, id)

    async def processes(self) -> builtins.list[_commands.ProcessInfo]:
        """Lists the processes that any API has started, oldest first. `command` accepts their IDs."""
        return await _commands.list_processes(self._pod)

    async def url(self, port: int, *, expires: Duration = "1h") -> str:
        """Returns a URL of the cluster's proxy. Anyone who has it can reach this port until it expires."""
        return await _ports.url(self._pod, port, _options.whole_seconds(expires))

    async def connect(self, port: int) -> socket.socket:
        """Returns a socket that is connected to a TCP port of the sandbox."""
        return await _ports.connect(self._pod, port)

    async def reverse_forward(self, port: int, target: Target | None = None) -> AsyncReverseForward:
        """Makes 127.0.0.1:`port` in the sandbox and its later forks lead to `target`, by default the same local port."""
        return await AsyncReverseForward(self._pod.client, port, target)._start(self._pod)

    @staticmethod
    async def reverse_forward_all(
        selector: str, port: int, target: Target | None = None, *, client: AsyncClient | None = None
    ) -> AsyncReverseForward:
        """Like `reverse_forward`, for all sandboxes that a label selector matches, now or later."""
        return await AsyncReverseForward(client or _client.default(), port, target, selector)._start(None)

    async def snapshot(self, name: str | None = None, *, expires: Duration | None = None, memory: bool = False) -> str:
        """Saves the files, and with `memory` or for a VM the processes. Returns the name, for `snapshot=`, once it is durable."""
        name = name or _options.unique_name(self.name)
        ttl = None if expires is None else _options.whole_seconds(expires)
        await _snapshots.take(self._pod, name, ttl, memory)
        return name

    async def restore(self, snapshot: str) -> None:
        """Rolls the sandbox back. It keeps its name, handles and URLs; its commands end."""
        pod = self._pod
        first = pod.cached.spec.containers[0].name
        pod.cached = (await pod.operate("Restore", snapshot=snapshot, fallback_container=first)).pod
        await pod.wait_until(is_ready)

    async def fork(
        self,
        count: int = 1,
        *,
        labels: Mapping[str, str] | None = None,
        annotations: Mapping[str, str] | None = None,
        memory: bool = False,
        queue: Duration | bool = False,
        on_queue: _queue.OnQueue | None = None,
    ) -> builtins.list[Self]:
        """Creates running copies with its files, and with `memory` its processes: all of them, or none. They outlive it."""
        _check_count(count)
        client = self._pod.client
        request = {"count": count, "labels": labels, "annotations": annotations, "memory": memory}
        async with _queue.waiter(client, queue, on_queue) as waiter:
            response = await self._pod.operate("Fork", **request, queue=waiter.request)
            forks = [type(self)(client, pod) for pod in response.pods]
            uids = {fork.name: fork._pod.id for fork in forks}
            async with _delete_on_failure(client, uids, _options.seconds(_START_TIMEOUT)) as start_timeout:
                if memory and not response.memory:
                    raise _snapshots.memory_unsupported()
                await _map_concurrently(lambda fork: _reverse.inherit(self._pod, fork._pod), forks)
                await waiter.admit((fork._pod for fork in forks), start_timeout)
                await _map_concurrently(lambda fork: fork._pod.wait_until(is_ready), forks)
        return forks

    async def resize(
        self,
        *,
        cpu: str | float | None = None,
        memory: str | None = None,
        cpu_request: str | float | None = None,
        memory_request: str | None = None,
    ) -> None:
        """Changes the given limits and requests without a restart. Fails, and changes nothing, if it uses more than `memory`."""
        lists = {"limits": {"cpu": cpu, "memory": memory}, "requests": {"cpu": cpu_request, "memory": memory_request}}
        resources = {kind: {name: str(value) for name, value in items.items() if value is not None} for kind, items in lists.items()}
        self._pod.cached = (await self._pod.operate("Resize", resources=resources)).pod

    async def update_network(self, **options: Unpack[NetworkOptions]) -> None:
        """Replaces the given rules. Returns once the node enforces them and has ended the connections that they do not allow."""
        if unknown := options.keys() - NetworkOptions.__annotations__.keys():
            raise TypeError(f"unknown option {min(unknown)!r}")
        pod = self._pod
        network = _network.fields(options)
        # The cluster treats an empty list as no restriction; this entry alone allows nothing.
        network["egress"] = network["egress"] or ["no-cluster"]
        request = {"sandbox": pod.reference, "network": network, "update_mask": [*options], "field_manager": "boss-sdk"}
        pod.cached = (await pod.client._transport.read("Sandboxes/UpdateNetwork", **request)).pod

    async def egress_log(self) -> builtins.list[EgressEntry]:
        """Returns the names and addresses that the sandbox has tried to reach, oldest first."""
        log = await self._pod.client._transport.read("Sandboxes/ReadEgressLog", sandbox=self._pod.reference)
        return [EgressEntry._from_message(entry) for entry in log.entries]

    async def suspend(self) -> None:
        """Freezes the processes, or saves a VM to disk, until `resume`. The expiry time still applies."""
        await _suspension.suspend(self._pod)

    async def hibernate(self, *, bucket: bool = False) -> None:
        """Saves the processes to disk, or to the cluster's bucket, and frees CPU and memory. Any use wakes the sandbox."""
        self._pod.cached = (await self._pod.operate("Hibernate", location="Bucket" if bucket else "")).pod

    async def move(self, to: str | None = None) -> str:
        """Moves the sandbox with its processes, files and volumes to another node, and returns that node's name."""
        self._pod.cached = (await self._pod.operate("Move", node_name=to or "")).pod
        return str(self._pod.cached.spec.node_name)

    async def resume(self, *, queue: Duration | bool = False, on_queue: _queue.OnQueue | None = None) -> None:
        """Resumes a suspended sandbox, or wakes an idle or hibernated one. It is not an error if the sandbox is running."""
        async with _queue.waiter(self._pod.client, queue, on_queue) as waiter:
            await waiter.resume(self._pod)
        await _suspension.resume(self._pod)

    async def set_expiry(self, expires: Duration) -> None:
        """Sets the sandbox to expire this long from now, by this machine's clock."""
        expires_at = datetime.fromtimestamp(time.time() + _options.seconds(expires), UTC)
        await self._pod.patch({"spec": {"expiry": {"expiresAt": expires_at.isoformat().replace("+00:00", "Z")}}})

    async def manifest(self) -> dict[str, Any]:
        """Fetches the current pod, with its status."""
        return json_format.MessageToDict(await self._pod.refresh())

    async def delete(self) -> None:
        """Deletes the sandbox without waiting for the node. It is not an error if it is already deleted."""
        await self._pod.delete()

    @classmethod
    async def _launch(
        cls, client: AsyncClient, template: Any, count: int, timeout: float, name: str | None, waiter: _queue.Waiter
    ) -> builtins.list[Self]:
        uids: dict[str, str] = {}

        async def create(pod_name: str) -> Self:
            pod = copy.deepcopy(template)
            pod.metadata.name = pod_name
            try:
                created = await client._create(pod)
            except (Unavailable, asyncio.CancelledError):
                # The pod may have been created. Delete it only if its name is generated: the caller's name could be
                # another pod's.
                uids.update({} if name else {pod_name: ""})
                raise
            uids[pod_name] = created.metadata.uid
            return cls(client, created)

        async with _delete_on_failure(client, uids, timeout) as start_timeout:
            names = [name or _options.unique_name("sandbox") for _ in range(count)]
            async with waiter.creating(count):
                sandboxes: builtins.list[Self] = await _map_concurrently(create, names)
            await waiter.admit((sandbox._pod for sandbox in sandboxes), start_timeout)
            await _map_concurrently(lambda sandbox: sandbox._pod.wait_until(is_ready), sandboxes)
        return sandboxes

    @classmethod
    async def _claim(cls, client: AsyncClient, count: int, options: Options, timeout: float) -> builtins.list[Self]:
        request = {"namespace": client.namespace, "pool": options["pool"], "count": count}
        claimed = await client._transport.write("Pools/Claim", **request, overrides=_options.build_overrides(options))

        async def wait_ready(claim: Any) -> Self:
            sandbox = cls(client, await client._get("Pod", claim.name), claim.warm)
            await sandbox._pod.wait_until(is_ready)
            return sandbox

        async with _delete_on_failure(client, {claim.name: claim.uid for claim in claimed.pods}, timeout):
            if len(claimed.pods) < count:
                raise ApiError(f"only {len(claimed.pods)} of {count} can be claimed: {claimed.shortfall}", "POOL_EXHAUSTED")
            return await _map_concurrently(wait_ready, claimed.pods)


def _check_count(count: int) -> None:
    if not 1 <= count <= _COUNT_MAX:
        raise ValueError(f"count must be between 1 and {_COUNT_MAX}, not {count}")


async def _map_concurrently(work: Callable[[Any], Awaitable[T]], items: Iterable[Any]) -> list[T]:
    """Runs `work` with limited concurrency. After a failure no new work starts, and running work finishes."""
    slots = asyncio.Semaphore(_CONCURRENCY_MAX)
    failures = list[Exception]()

    async def run_item(item: Any) -> Any:
        async with slots:
            try:
                return None if failures else await work(item)
            except Exception as error:  # noqa: BLE001
                failures.append(error)

    results = await asyncio.gather(*map(run_item, items))
    if failures:
        raise failures[0]
    return results


@contextlib.asynccontextmanager
async def _delete_on_failure(client: AsyncClient, uids: dict[str, str], timeout: float) -> AsyncIterator[asyncio.Timeout]:
    """Deletes the pods if the block fails, is cancelled or takes too long."""
    try:
        async with asyncio.timeout(timeout) as limit:
            yield limit
    except BaseException as error:
        # Pods that cannot be deleted expire later.
        with contextlib.suppress(BossError):
            await _map_concurrently(lambda name_and_uid: client._delete("Pod", *name_and_uid), uids.items())
        if isinstance(error, TimeoutError):
            raise NotStarted(f"the sandbox is not ready after {timeout:g} s", "TIMEOUT") from None
        raise
