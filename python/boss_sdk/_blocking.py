"""The synchronous API. It runs the asynchronous one on an event loop in a dedicated thread."""

import asyncio
import atexit
import builtins
import contextlib
import functools
import os
import threading
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, Unpack

from . import _client, _queue
from ._client import AsyncClient
from ._commands import AsyncCommand, Output
from ._config import Config
from ._errors import BossError
from ._files import AsyncFiles, AsyncWatch, FileEvent
from ._options import Duration, Options
from ._reverse import AsyncReverseForward, Caller, Target
from ._sandbox import AsyncSandbox

A = TypeVar("A")
T = TypeVar("T")
P = ParamSpec("P")

_CLEANUP_SECONDS = 5


class _Runner:
    _lock = threading.Lock()
    _instance: "_Runner | None" = None

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.pid = os.getpid()
        self.thread = threading.Thread(target=self.loop.run_forever, name="boss-sdk", daemon=True)
        self.thread.start()
        atexit.register(self._stop)

    @classmethod
    def get(cls) -> "_Runner":
        with cls._lock:
            cls._instance = cls._instance or cls()
            return cls._instance

    def _stop(self) -> None:
        """Stops the loop, because gRPC's threads must exit before the interpreter does."""
        if self.pid == os.getpid():
            if client := _client._defaults.pop(self.loop, None):
                _block(client.close())
            self.loop.call_soon_threadsafe(self.loop.stop)
            self.thread.join(_CLEANUP_SECONDS)


def _block(coroutine: Coroutine[Any, Any, T]) -> T:
    runner = _Runner.get()
    finished = threading.Event()
    # In a forked child or on the loop's own thread, the call would block forever.
    if runner.pid != os.getpid() or threading.current_thread() is runner.thread:
        coroutine.close()
        raise BossError("the SDK cannot be called from on_output, or after os.fork(): use threads, or 'spawn'")

    async def run_and_signal() -> T:
        try:
            return await coroutine
        finally:
            finished.set()

    future = asyncio.run_coroutine_threadsafe(run_and_signal(), runner.loop)
    try:
        return future.result()
    except BaseException:
        # After Ctrl-C, the call still kills its command or deletes its pods.
        future.cancel()
        finished.wait(_CLEANUP_SECONDS)
        raise


class _Wrapper(Generic[A]):
    _inner: A

    @classmethod
    def _wrap(cls, inner: A) -> Self:
        wrapper = object.__new__(cls)
        wrapper._inner = inner
        return wrapper

    def __repr__(self) -> str:
        return repr(self._inner)


def _blocking(method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    @functools.wraps(method)
    def call(self: _Wrapper[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _block(method(self._inner, *args, **kwargs))

    return call


class Client(_Wrapper[AsyncClient]):
    """A connection to a cluster. Threads may share it."""

    def __init__(self, config: Config | None = None, *, namespace: str | None = None, patience: float = 60) -> None:
        self._inner = AsyncClient(config, namespace=namespace, patience=patience)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    close = _blocking(AsyncClient.close)
    build = _blocking(AsyncClient.build)
    classes = _blocking(AsyncClient.classes)
    history = _blocking(AsyncClient.history)
    sandbox_record = _blocking(AsyncClient.sandbox_record)
    delete_pool = _blocking(AsyncClient.delete_pool)
    delete_snapshot = _blocking(AsyncClient.delete_snapshot)


def _unwrap(client: Client | None) -> AsyncClient | None:
    return client._inner if client else None


class Watch(_Wrapper[AsyncWatch]):
    """Iterating over it yields the changes in a directory. Leaving its `with` block closes it."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> FileEvent:
        with contextlib.suppress(StopAsyncIteration):
            return _block(self._inner.__anext__())
        raise StopIteration

    close = _blocking(AsyncWatch.close)


class ReverseForward(_Wrapper[AsyncReverseForward]):
    """An open reverse forward. Leaving its `with` block closes it."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def error(self) -> BossError | None:
        """The error that has ended the forward, such as a revoked permission."""
        return self._inner.error

    def caller(self, peer: tuple[Any, ...]) -> Caller | None:
        """Returns the sandbox behind a peer address of your server, once that connection has sent data."""
        return self._inner.caller(peer)

    close = _blocking(AsyncReverseForward.close)


class Files(_Wrapper[AsyncFiles]):
    """The files of one sandbox."""

    read = _blocking(AsyncFiles.read)
    read_text = _blocking(AsyncFiles.read_text)
    write = _blocking(AsyncFiles.write)
    upload = _blocking(AsyncFiles.upload)
    download = _blocking(AsyncFiles.download)
    upload_dir = _blocking(AsyncFiles.upload_dir)
    download_dir = _blocking(AsyncFiles.download_dir)
    stat = _blocking(AsyncFiles.stat)
    list = _blocking(AsyncFiles.list)
    mkdir = _blocking(AsyncFiles.mkdir)
    move = _blocking(AsyncFiles.move)
    remove = _blocking(AsyncFiles.remove)

    def watch(self, path: str, *, recursive: bool = False) -> Watch:
        """Watches a directory. Every change after this call returns is reported."""
        return Watch._wrap(_block(self._inner.watch(path, recursive=recursive)))


class Command(_Wrapper[AsyncCommand]):
    """A command in a sandbox. Iterating over it yields its output as it is written."""

    @property
    def id(self) -> str:
        return self._inner.id

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Output:
        with contextlib.suppress(StopAsyncIteration):
            return _block(self._inner.__anext__())
        raise StopIteration

    write = _blocking(AsyncCommand.write)
    close_stdin = _blocking(AsyncCommand.close_stdin)
    kill = _blocking(AsyncCommand.kill)
    wait = _blocking(AsyncCommand.wait)


def _blocking_command(
    method: Callable[Concatenate[AsyncSandbox, P], Coroutine[Any, Any, AsyncCommand]],
) -> Callable[Concatenate[Any, P], Command]:
    @functools.wraps(method)
    def call(self: "Sandbox", /, *args: P.args, **kwargs: P.kwargs) -> Command:
        return Command._wrap(_block(method(self._inner, *args, **kwargs)))

    return call


class Sandbox(_Wrapper[AsyncSandbox]):
    """Creates or claims a sandbox, and waits until it runs. Leaving its `with` block deletes it."""

    def __init__(self, image: str | None = None, *, client: Client | None = None, **options: Unpack[Options]) -> None:
        self._inner = _block(AsyncSandbox.create(image, client=_unwrap(client), **options))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.delete()

    @classmethod
    def create_many(
        cls, count: int, image: str | None = None, *, client: Client | None = None, **options: Unpack[Options]
    ) -> builtins.list[Self]:
        """Creates up to 1,000 sandboxes: all of them, or none."""
        sandboxes = _block(AsyncSandbox.create_many(count, image, client=_unwrap(client), **options))
        return [cls._wrap(sandbox) for sandbox in sandboxes]

    @classmethod
    def get(cls, name: str, *, client: Client | None = None) -> Self:
        """Returns an existing pod, however it was created."""
        return cls._wrap(_block(AsyncSandbox.get(name, client=_unwrap(client))))

    @classmethod
    def list(cls, selector: str, *, client: Client | None = None) -> builtins.list[Self]:
        """Lists the pods that a label selector such as `team=a` matches, except those that are being deleted."""
        return [cls._wrap(sandbox) for sandbox in _block(AsyncSandbox.list(selector, client=_unwrap(client)))]

    @staticmethod
    def create_pool(
        name: str, size: int, image: str | None = None, /, *, client: Client | None = None, **options: Unpack[Options]
    ) -> None:
        """Creates a SandboxPool that keeps `size` such sandboxes ready, and waits until it does."""
        _block(AsyncSandbox.create_pool(name, size, image, client=_unwrap(client), **options))

    @property
    def name(self) -> str:
        return self._inner.name

    @property
    def warm(self) -> bool:
        """Whether the sandbox was claimed ready from a pool."""
        return self._inner.warm

    @property
    def files(self) -> Files:
        return Files._wrap(self._inner.files)

    def command(self, id: str) -> Command:
        """Returns a command that was started earlier, with its output from the beginning."""
        return Command._wrap(self._inner.command(id))

    def reverse_forward(self, port: int, target: Target | None = None) -> ReverseForward:
        """Makes 127.0.0.1:`port` in the sandbox and its later forks lead to `target`, by default the same local port."""
        return ReverseForward._wrap(_block(self._inner.reverse_forward(port, target)))

    @staticmethod
    def reverse_forward_all(selector: str, port: int, target: Target | None = None, *, client: Client | None = None) -> ReverseForward:
        """Like `reverse_forward`, for all sandboxes that a label selector matches, now or later."""
        return ReverseForward._wrap(_block(AsyncSandbox.reverse_forward_all(selector, port, target, client=_unwrap(client))))

    def fork(
        self,
        count: int = 1,
        *,
        labels: Mapping[str, str] | None = None,
        annotations: Mapping[str, str] | None = None,
        memory: bool = False,
        queue: Duration | bool = False,
        on_queue: _queue.OnQueue | None = None,
    ) -> builtins.list[Self]:
        """Creates running copies with this sandbox's files: all of them, or none. They outlive it."""
        forks = _block(self._inner.fork(count, labels=labels, annotations=annotations, memory=memory, queue=queue, on_queue=on_queue))
        return [self._wrap(sandbox) for sandbox in forks]

    run = _blocking(AsyncSandbox.run)
    processes = _blocking(AsyncSandbox.processes)
    start = _blocking_command(AsyncSandbox.start)
    url = _blocking(AsyncSandbox.url)
    connect = _blocking(AsyncSandbox.connect)
    snapshot = _blocking(AsyncSandbox.snapshot)
    restore = _blocking(AsyncSandbox.restore)
    resize = _blocking(AsyncSandbox.resize)
    update_network = _blocking(AsyncSandbox.update_network)
    egress_log = _blocking(AsyncSandbox.egress_log)
    suspend = _blocking(AsyncSandbox.suspend)
    hibernate = _blocking(AsyncSandbox.hibernate)
    move = _blocking(AsyncSandbox.move)
    resume = _blocking(AsyncSandbox.resume)
    set_expiry = _blocking(AsyncSandbox.set_expiry)
    manifest = _blocking(AsyncSandbox.manifest)
    delete = _blocking(AsyncSandbox.delete)
