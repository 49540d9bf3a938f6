"""Exceptions, grouped by how the caller should react. A nonzero exit code raises one only with `check=True`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._commands import Result


class BossError(Exception):
    """The base class. `reason` is for programs, the message for people."""

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason


class ConfigError(BossError):
    """There is no usable context or service account."""


class ApiError(BossError):
    """The cluster refused the request. Repeating it unchanged does not help."""

    field = ""


class NotFound(ApiError):
    """The object does not exist."""


class PermissionDenied(ApiError):
    """The caller is not authenticated, lacks a permission, or is over a quota."""


class FileError(ApiError):
    """An operation on a file in the sandbox failed."""


class NoSuchFile(FileError):
    """The path does not exist in the sandbox."""


class InfrastructureError(BossError):
    """The sandbox has terminated or is unreachable. The result of its program is unknown."""


class Unavailable(InfrastructureError):
    """The servers or the sandbox's node did not respond in time. A request that was sent may have taken effect."""


class NotStarted(InfrastructureError):
    """The sandbox did not start, and was deleted."""


class OutputLost(BossError):
    """A part of a command's output is no longer kept, or exceeds the caller's limit."""


class BuildFailed(BossError):
    """An image build failed at `line`. `output` is the end of that step's output, and `debug_image` has its files."""

    line = 0
    output = ""
    debug_image = ""


class CommandFailed(BossError):
    """A command that ran with `check=True` exited with a code other than 0."""

    def __init__(self, message: str, result: "Result") -> None:
        super().__init__(message)
        self.result = result


class CommandTimeout(CommandFailed):
    """A command was killed after its timeout. `result` has its output until then."""
