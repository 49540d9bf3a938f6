"""Serves E2B's run_code inside a sandbox. Each context has a kernel: Jupyter's if the image has one, or else the built-in one.

It reads lines "ID VERB BASE64" and answers with lines "ID STATUS", "ID JSON", ..., "ID". The gateway also talks to the supervisors
of earlier releases, so this protocol must stay compatible.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import queue
import shutil
import signal
import site
import sys
import threading
import uuid
from typing import Any

from boss_builtin import LANGUAGES, BuiltinKernel
from boss_jupyter import JupyterKernel, installed
from boss_results import encode, error, output

CONTEXTS_MAX = 64
LOST = "the interpreter has ended with status {}; its variables are lost"
ALIASES = {"js": "javascript", "ts": "typescript"}

OUTPUT = threading.Lock()
# The executions that have not finished, by request id.
CALLS: dict[str, Call] = {}
CONTEXTS: dict[str, Context] = {}


def write(request: str, text: str) -> None:
    with OUTPUT:
        sys.stdout.write(request + (" " + text if text else "") + "\n")
        sys.stdout.flush()


class Call:
    """One execution of code."""

    def __init__(self, request: str, code: str, env: dict[str, str]) -> None:
        self.request, self.code, self.env = request, code, env
        self.is_cancelled = False
        self.is_interrupted = False

    def write(self, line: str) -> None:
        write(self.request, line)

    def should_interrupt(self) -> bool:
        """Returns True once after the client has disconnected."""
        if self.is_cancelled and not self.is_interrupted:
            self.is_interrupted = True
            return True
        return False


class Context:
    """Runs one call at a time. Its kernel starts with the first call, and again after it has exited."""

    def __init__(self, name: str, language: str, cwd: str) -> None:
        self.described = {"id": name, "language": language, "cwd": cwd}
        self.waiting: queue.Queue[Call | None] = queue.Queue()
        self.kernel: BuiltinKernel | JupyterKernel | None = None
        self.is_restart_requested = False
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        for call in iter(self.waiting.get, None):
            try:
                if not call.is_cancelled:
                    self.running_kernel(call).execute(call)
            except EOFError:
                call.write(encode(error("DeadKernelError", LOST.format(self.close()))))
            except Exception as failure:  # noqa: BLE001 - the context must outlive a kernel that cannot start
                self.close()
                call.write(encode(error("ContextError", str(failure))))
            del CALLS[call.request]
            call.write(encode({"type": "end_of_execution"}))
            call.write("")
        self.close()

    def running_kernel(self, call: Call) -> BuiltinKernel | JupyterKernel:
        if not self.kernel or self.kernel.process.poll() is not None:
            status = self.close()
            if status is not None and not self.is_restart_requested:
                call.write(encode(output("stderr", f"[boss: {LOST.format(status)}]\n")))
            self.is_restart_requested = False
            language, cwd = self.described["language"], self.described["cwd"]
            name = installed().get(language)
            self.kernel = JupyterKernel(name, cwd) if name else BuiltinKernel(language, cwd)
        return self.kernel

    def kill(self) -> int | None:
        """Kills the kernel, and returns its exit status. Any thread may call it."""
        kernel = self.kernel
        if not kernel:
            return None
        with contextlib.suppress(OSError):
            os.killpg(kernel.process.pid, signal.SIGKILL)
        return kernel.process.wait()

    def close(self) -> int | None:
        status = self.kill()
        kernel, self.kernel = self.kernel, None
        if kernel:
            with contextlib.suppress(Exception):
                kernel.close()
        return status


def add_context(name: str, language: str, cwd: str | None = None) -> Context:
    if language not in LANGUAGES and language not in installed():
        known = ", ".join(sorted({*LANGUAGES, *installed()}))
        raise ValueError(f"language: must be one of {known}; for another, install its Jupyter kernel in the image")
    if len(CONTEXTS) >= CONTEXTS_MAX:
        raise ValueError("a sandbox has at most 64 contexts: remove one")
    if cwd and not os.path.isdir(cwd):
        raise ValueError("cwd: there is no such directory")
    CONTEXTS[name] = Context(name, language, cwd or os.getcwd())
    return CONTEXTS[name]


def answer(request: str, method: str, path: list[str], body: dict[str, Any]) -> object:
    """Returns the body of the response, or None if a context writes it."""
    language = (body.get("language") or "python").strip().lower()
    language = ALIASES.get(language, language)
    if path == ["execute"]:
        if not isinstance(body.get("code"), str):
            raise ValueError("code: must be text")
        context = CONTEXTS[body["context_id"]] if body.get("context_id") else CONTEXTS.get(language) or add_context(language, language)
        write(request, "200")
        CALLS[request] = Call(request, body["code"], body.get("env_vars") or {})
        context.waiting.put(CALLS[request])
        return None
    if path == ["contexts"] and method == "POST":
        return add_context(str(uuid.uuid4()), language, body.get("cwd")).described
    if path == ["contexts"]:
        return [context.described for context in CONTEXTS.values()]
    if len(path) < 2 or (method, path[2:]) not in (("DELETE", []), ("POST", ["restart"])):
        raise ValueError("there is no such call")
    CONTEXTS[path[1]].is_restart_requested = True
    CONTEXTS[path[1]].kill()
    if method == "DELETE":
        CONTEXTS.pop(path[1]).waiting.put(None)
    return {}


def respond(request: str, message: dict[str, Any]) -> None:
    try:
        status, body = 200, answer(request, message["method"], message["path"].strip("/").split("/"), message["body"])
    except KeyError as missing:
        status, body = 404, {"code": 404, "message": f"there is no context {missing}"}
    except ValueError as bad:
        status, body = 400, {"code": 400, "message": str(bad)}
    if body is not None:
        for line in (str(status), json.dumps(body), ""):
            write(request, line)


def main() -> None:
    # pip installs here when it cannot write elsewhere, and Python uses the directory only if it exists at startup.
    with contextlib.suppress(OSError):
        os.makedirs(site.getusersitepackages(), exist_ok=True)
    os.environ["PATH"] = os.environ.get("PATH", os.defpath) + f":{site.getuserbase()}/bin"
    add_context("python", "python")
    if shutil.which("node") or shutil.which("deno"):
        add_context("javascript", "javascript")
    pieces: dict[str, list[bytes]] = {}
    for line in sys.stdin:
        request, verb, data = line.split()
        if verb == "cancel":
            pieces.pop(request, None)
            with contextlib.suppress(KeyError):
                CALLS[request].is_cancelled = True
            continue
        pieces.setdefault(request, []).append(base64.b64decode(data))
        if verb == "last":
            respond(request, json.loads(b"".join(pieces.pop(request))))
