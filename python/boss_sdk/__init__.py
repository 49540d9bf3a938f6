"""Sandboxes on a Boss cluster. See docs/sandboxes/python-sdk.md."""

from ._blocking import Client, Command, Files, ReverseForward, Sandbox, Watch
from ._client import AsyncClient, SandboxClass
from ._commands import AsyncCommand, Output, ProcessInfo, Result
from ._config import Config
from ._errors import (
    ApiError,
    BossError,
    BuildFailed,
    CommandFailed,
    CommandTimeout,
    ConfigError,
    FileError,
    InfrastructureError,
    NoSuchFile,
    NotFound,
    NotStarted,
    OutputLost,
    PermissionDenied,
    Unavailable,
)
from ._files import AsyncFiles, AsyncWatch, FileEvent, FileInfo
from ._history import RecordedCommand, RecordedContainer, RecordedEvent, SandboxRecord
from ._network import Credential, EgressEntry, Proxy
from ._options import Options, QueueStatus
from ._reverse import AsyncReverseForward, Caller
from ._sandbox import AsyncSandbox

__all__ = [
    "ApiError",
    "AsyncClient",
    "AsyncCommand",
    "AsyncFiles",
    "AsyncReverseForward",
    "AsyncSandbox",
    "AsyncWatch",
    "BossError",
    "BuildFailed",
    "Caller",
    "Client",
    "Command",
    "CommandFailed",
    "CommandTimeout",
    "Config",
    "ConfigError",
    "Credential",
    "EgressEntry",
    "FileError",
    "FileEvent",
    "FileInfo",
    "Files",
    "InfrastructureError",
    "NoSuchFile",
    "NotFound",
    "NotStarted",
    "Options",
    "Output",
    "OutputLost",
    "PermissionDenied",
    "ProcessInfo",
    "Proxy",
    "QueueStatus",
    "RecordedCommand",
    "RecordedContainer",
    "RecordedEvent",
    "Result",
    "ReverseForward",
    "Sandbox",
    "SandboxClass",
    "SandboxRecord",
    "Unavailable",
    "Watch",
]
