"""A connection to a cluster, and the few registry calls that sandboxes need."""

import asyncio
import json
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from . import _build, _schema
from ._config import Config
from ._context import Context, read_text
from ._errors import ApiError, NotFound, PermissionDenied
from ._history import SandboxRecord, list_records, parse_record
from ._transport import Transport, receive

if TYPE_CHECKING:
    from ._reverse import AsyncReverseForward

_ENVELOPE_FIELDS = {"Lease": "lease", "Pod": "pod", "PodSnapshot": "pod_snapshot", "SandboxPool": "sandbox_pool"}
_WATCH_DELETED = 3


@dataclass(frozen=True)
class SandboxClass:
    """A row of `bossctl get sandboxclasses`. `unavailable` counts the other nodes by their reason."""

    name: str
    provider: str
    isolation: str
    nodes_available: int
    start_ms: float
    unavailable: Mapping[str, int]


class AsyncClient:
    """An asynchronous connection to a cluster, bound to one event loop.

    A call fails after `patience` seconds without a response from any server.
    """

    def __init__(self, config: Config | None = None, *, namespace: str | None = None, patience: float = 60) -> None:
        config = config or Config.load()
        self.namespace = namespace or config.namespace
        self._transport = Transport(config, patience)
        self._network: str | None = None
        self._forwards: set[AsyncReverseForward] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Sandboxes keep running."""
        while self._forwards:
            await self._forwards.pop().close()
        await self._transport.close()

    async def build(
        self,
        directory: str | os.PathLike[str],
        *tags: str,
        dockerfile: str | os.PathLike[str] = "Dockerfile",
        build_args: Mapping[str, str] | None = None,
        target: str = "",
        secrets: Mapping[str, str | bytes] | None = None,
        no_cache: bool = False,
        docker_config: Mapping[str, Any] | None = None,
        spec: Mapping[str, Any] | None = None,
        on_output: Callable[[bytes], object] | None = None,
    ) -> str:
        """Builds an image, and returns a reference to exactly that image. Canceling the call cancels the build.

        `dockerfile` is relative to `directory`. `docker_config` is a Docker config.json with the credentials for private
        base images. `spec` sets other fields of the Build, as in a manifest.
        """
        path = Path(directory, dockerfile)
        name = f"build-{os.urandom(8).hex()}"
        fields = {"dockerfile": read_text(path), "tags": tags, "build_args": build_args, "target": target, "no_cache": no_cache}
        request = _schema.message(
            "StartBuildRequest",
            build={"metadata": {"namespace": self.namespace, "name": name}, "spec": fields},
            secrets={key: value.encode() if isinstance(value, str) else value for key, value in (secrets or {}).items()},
            docker_config=json.dumps(docker_config).encode() if docker_config else b"",
        )
        _schema.merge(spec or {}, request.build.spec)
        context = await asyncio.to_thread(Context, Path(directory), path)
        _schema.merge(await _build.upload(self._transport, self.namespace, context), request.build.spec.context)
        try:
            await _build.start(self._transport, request)
            return f"snapshot.boss.dev/{await _build.Follower(self._transport, self.namespace, name).wait(on_output)}"
        except asyncio.CancelledError:
            await self._delete("Build", name)
            raise

    async def classes(self) -> list[SandboxClass]:
        """Lists the sandbox classes and where each can run now."""
        response = await self._transport.read("SandboxClasses/List")
        return [
            SandboxClass(
                getattr(item, "class"),
                item.provider,
                item.isolation,
                item.nodes_available,
                item.start_ms,
                {group.reason: group.count for group in item.unavailable},
            )
            for item in response.items
        ]

    async def history(self, selector: str = "", *, limit: int = 100) -> list[SandboxRecord]:
        """Lists the latest sandboxes, including deleted ones, without their events, containers and commands."""
        return await list_records(self._transport, self.namespace, selector, limit)

    async def sandbox_record(self, sandbox: str) -> SandboxRecord:
        """Returns the record of the sandbox with this id, or of the latest one with this name."""
        return parse_record(await self._transport.read("History/Get", namespace=self.namespace, sandbox=sandbox))

    async def delete_pool(self, name: str) -> None:
        """Deletes a pool. Claimed sandboxes keep running."""
        await self._delete("SandboxPool", name)

    async def delete_snapshot(self, name: str) -> None:
        """Deletes a snapshot. It is not an error if the snapshot does not exist."""
        await self._delete("PodSnapshot", name)

    async def _default_network(self) -> str:
        """The default of `bossctl run`: a network, unless no node can provide one."""
        if self._network is None:
            try:
                nodes = (await self._transport.read("Registry/List", kind="Node", limit=100)).items
            except PermissionDenied:
                nodes = []
            providers = [provider for node in nodes for provider in node.node.status.runtime_capabilities.providers]
            has_nat = any("nat" in provider.network_modes for provider in providers)
            self._network = "nat" if has_nat or not providers else "none"
        return self._network

    def _key(self, kind: str, name: str) -> dict[str, str]:
        return {"kind": kind, "namespace": self.namespace, "name": name}

    async def _get(self, kind: str, name: str, retry_seconds: float | None = None) -> Any:
        response = await self._transport.read("Registry/Get", retry_seconds, key=self._key(kind, name))
        return getattr(response.object, _ENVELOPE_FIELDS[kind])

    async def _create(self, resource: Any) -> Any:
        body = _ENVELOPE_FIELDS[resource.DESCRIPTOR.name]
        resource.metadata.namespace = self.namespace
        response = await self._transport.write("Registry/Create", object={body: resource}, field_manager="boss-sdk")
        return getattr(response.object, body)

    async def _patch(self, current: Any, patch: Mapping[str, Any]) -> Any:
        kind = current.DESCRIPTOR.name
        response = await self._transport.write(
            "Registry/Patch",
            key=self._key(kind, current.metadata.name),
            merge_patch=json.dumps(patch).encode(),
            preconditions={"uid": current.metadata.uid},
            field_manager="boss-sdk",
        )
        return getattr(response.object, _ENVELOPE_FIELDS[kind])

    async def _delete(self, kind: str, name: str, uid: str = "") -> bool:
        """Deletes the object if it exists. Returns False if an object with another uid has its name."""
        try:
            await self._transport.write("Registry/Delete", key=self._key(kind, name), preconditions={"uid": uid or None})
        except ApiError as error:
            # The uid is the only precondition.
            if error.reason not in ("NOT_FOUND", "CONFLICT"):
                raise
            return error.reason == "NOT_FOUND"
        return True

    async def _wait_until(self, current: Any, predicate: Callable[[Any], bool]) -> Any:
        """Waits for a version of the object that `predicate` accepts. Returns None if it is deleted first."""
        kind = current.DESCRIPTOR.name
        name = current.metadata.name
        uid = current.metadata.uid
        revision = current.metadata.resource_version

        async def attempt() -> Any:
            request = _schema.message("WatchRequest", **self._key(kind, name), from_revision=revision)
            call = self._transport.open("unary_stream", "Registry/Watch", request)
            try:
                while True:
                    event = (await receive(call)).event
                    updated = getattr(event.object, _ENVELOPE_FIELDS[kind])
                    if event.type and (event.type == _WATCH_DELETED or updated.metadata.uid != uid):
                        return None
                    if event.type and predicate(updated):
                        return updated
            finally:
                call.cancel()

        while not predicate(current):
            try:
                return await self._transport.retry(attempt)
            except ApiError as error:
                if error.reason != "EXPIRED":
                    raise
            try:
                response = await self._transport.read("Registry/Get", key=self._key(kind, name))
            except NotFound:
                return None
            current = getattr(response.object, _ENVELOPE_FIELDS[kind])
            revision = response.revision
            if current.metadata.uid != uid:
                return None
        return current


_defaults: dict[asyncio.AbstractEventLoop, AsyncClient] = {}


def default() -> AsyncClient:
    """Returns the default client of the running event loop."""
    for closed in [loop for loop in list(_defaults) if loop.is_closed()]:
        _defaults.pop(closed, None)
    loop = asyncio.get_running_loop()
    if loop not in _defaults:
        _defaults[loop] = AsyncClient()
    return _defaults[loop]
