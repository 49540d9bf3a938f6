"""The sandbox provider `boss` for Inspect. Inspect loads it through this package's entry point."""

import errno
import os
import posixpath
import shlex
from pathlib import Path
from typing import Literal, overload

import anyio
from inspect_ai.util import (
    ExecResult,
    OutputLimitExceededError,
    SandboxConnection,
    SandboxEnvironment,
    SandboxEnvironmentConfigType,
    SandboxEnvironmentLimits,
    sandboxenv,
)

from boss_sdk import ApiError, AsyncClient, AsyncSandbox, CommandTimeout, FileError, OutputLost, Result

_DEFAULT_IMAGE = "python:3.12"
_LABEL = "boss.dev/inspect"
# The cluster deletes the sandboxes of an evaluation that has crashed after this time.
_EXPIRY = "24h"
# A longer command line is passed as a script, because the API limits its size.
_COMMAND_BYTES_MAX = 256 << 10
_ERRNO = {
    "FILE_NOT_FOUND": errno.ENOENT,
    "FILE_PERMISSION_DENIED": errno.EACCES,
    "IS_A_DIRECTORY": errno.EISDIR,
    "NOT_A_DIRECTORY": errno.ENOTDIR,
    "NO_SPACE": errno.ENOSPC,
}
# The built image of each Dockerfile.
_built: dict[str, str] = {}


def _os_error(error: FileError, path: str) -> OSError:
    number = _ERRNO.get(error.reason)
    return OSError(number, os.strerror(number), path) if number else OSError(str(error))


@sandboxenv(name="boss")
class BossSandbox(SandboxEnvironment):
    """One pod for each sample. The configuration is an image, or the path of a Dockerfile."""

    def __init__(self, sandbox: AsyncSandbox) -> None:
        super().__init__()
        self._sandbox = sandbox

    @classmethod
    def config_files(cls) -> list[str]:
        return ["Dockerfile"]

    @classmethod
    async def task_init(cls, task_name: str, config: SandboxEnvironmentConfigType | None) -> None:
        if config is None:
            return
        if not isinstance(config, str) or config.endswith((".yaml", ".yml")):
            raise ValueError("the boss sandbox does not support Compose: specify an image or a Dockerfile")
        if (path := Path(config)).is_file():
            async with AsyncClient() as client:
                _built[config] = await client.build(path.parent, dockerfile=path.name)

    @classmethod
    async def sample_init(
        cls, task_name: str, config: SandboxEnvironmentConfigType | None, metadata: dict[str, str]
    ) -> dict[str, SandboxEnvironment]:
        name = str(config or _DEFAULT_IMAGE)
        egress = os.environ.get("BOSS_INSPECT_EGRESS", "").replace(",", " ").split()
        sandbox = await AsyncSandbox.create(
            _built.get(name, name),
            labels={_LABEL: "true"},
            expires=_EXPIRY,
            egress=[*egress, "no-cluster"] if egress else [],
            sandbox_class=os.environ.get("BOSS_INSPECT_CLASS", ""),
        )
        return {"default": cls(sandbox)}

    @classmethod
    async def sample_cleanup(
        cls,
        task_name: str,
        config: SandboxEnvironmentConfigType | None,
        environments: dict[str, SandboxEnvironment],
        interrupted: bool,
    ) -> None:
        # An interrupted sample is cleaned up in a scope that is already cancelled.
        with anyio.CancelScope(shield=True):
            for environment in environments.values():
                await environment.as_type(cls)._sandbox.delete()

    @classmethod
    async def cli_cleanup(cls, id: str | None) -> None:
        for sandbox in await AsyncSandbox.list(f"{_LABEL}=true"):
            if id in (None, sandbox.name):
                await sandbox.delete()

    async def connection(self, *, user: str | None = None) -> SandboxConnection:
        command = ["bossctl", "exec", "-it", *(["--user", user] if user else []), self._sandbox.name, "--", "sh"]
        return SandboxConnection(type="boss", command=shlex.join(command))

    async def exec(
        self,
        cmd: list[str],
        input: str | bytes | None = None,
        cwd: str | None = None,
        env: dict[str, str] | None = None,
        user: str | None = None,
        timeout: int | None = None,
        timeout_retry: bool = True,
        concurrency: bool = True,
    ) -> ExecResult[str]:
        if cwd and not cwd.startswith("/"):
            cwd = posixpath.join((await self._sandbox.files.stat(".")).path, cwd)
        args = await self._within_limit(cmd, user)
        limit = SandboxEnvironmentLimits.MAX_EXEC_OUTPUT_SIZE
        try:
            result = await self._sandbox.run(
                args, input=input, cwd=cwd or "", env=env, user=user or "", timeout=timeout or None, limit=2 * limit
            )
        except CommandTimeout as error:
            raise TimeoutError(str(error)) from error
        except OutputLost as error:
            raise OutputLimitExceededError(SandboxEnvironmentLimits.MAX_EXEC_OUTPUT_SIZE_STR, None) from error
        except ApiError as error:
            if error.reason != "COMMAND_NOT_STARTED":
                raise
            result = Result(1, b"", str(error).encode())
        if result.exit_code == 126 and result.stderr.startswith("cannot ") and "ermission denied" in result.stderr:
            raise PermissionError(errno.EACCES, result.stderr, cmd[0])
        return ExecResult(result.exit_code == 0, result.exit_code, result.stdout, result.stderr)

    async def write_file(self, file: str, contents: str | bytes, *, user: str | None = None) -> None:
        try:
            await self._sandbox.files.write(file, contents, user=user or "")
        except FileError as error:
            raise _os_error(error, file) from error

    @overload
    async def read_file(self, file: str, text: Literal[True] = True, *, user: str | None = None) -> str: ...

    @overload
    async def read_file(self, file: str, text: Literal[False], *, user: str | None = None) -> bytes: ...

    async def read_file(self, file: str, text: bool = True, *, user: str | None = None) -> str | bytes:
        limit = SandboxEnvironmentLimits.MAX_READ_FILE_SIZE
        try:
            contents = await self._sandbox.files.read(file, length=limit + 1, user=user or "")
        except FileError as error:
            raise _os_error(error, file) from error
        if len(contents) > limit:
            raise OutputLimitExceededError(SandboxEnvironmentLimits.MAX_READ_FILE_SIZE_STR, None)
        return contents.decode() if text else contents

    async def _within_limit(self, cmd: list[str], user: str | None) -> list[str]:
        """Returns the command, or one that runs it from a temporary script."""
        line = shlex.join(cmd).encode()
        if len(line) <= _COMMAND_BYTES_MAX:
            return cmd
        script = f"/tmp/.inspect-{os.urandom(12).hex()}"
        await self._sandbox.files.write(script, b'/bin/rm "$0"; exec ' + line, mode=0o600, user=user or "")
        return ["/bin/sh", script]
