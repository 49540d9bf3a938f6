"""Runs code in the Jupyter kernels of the image, through its jupyter_client."""

from __future__ import annotations

import ast
import contextlib
import importlib
import json
import os
import queue
import re
import shlex
import subprocess
import sys
import uuid
from typing import TYPE_CHECKING, Any

from boss_results import encode, error, output

if TYPE_CHECKING:
    from boss_supervisor import Call

START_SECONDS = 120
# More than IPython's flush interval of 0.2 seconds.
REST_OF_LINE_SECONDS = 0.5
# How often a silent execution checks for a cancellation.
POLL_SECONDS = 0.2
# How long to wait for output that a kernel sends after it has become idle.
LATE_OUTPUT_SECONDS = 5
# Longer output is split, so that it stays below the size limit of a message.
OUTPUT_CHARACTERS_MAX = 1 << 20
COLORS = re.compile(r"\x1b\[[0-9;]*m")
FIELDS = {
    "text/plain": "text",
    "text/html": "html",
    "text/markdown": "markdown",
    "text/latex": "latex",
    "image/svg+xml": "svg",
    "image/png": "png",
    "image/jpeg": "jpeg",
    "application/pdf": "pdf",
    "application/javascript": "javascript",
    "application/json": "json",
    "e2b/json": "json",
    "e2b/data": "data",
    "e2b/chart": "chart",
}
# The statements that set and unset an environment variable. Java cannot, so it gets system properties, as in E2B.
ENV_STATEMENTS = {
    "python": ("__import__('os').environ[{}] = {}", "__import__('os').environ.pop({}, None)"),
    "javascript": ("process.env[{}] = {};", "delete process.env[{}];"),
    "typescript": ("process.env[{}] = {};", "delete process.env[{}];"),
    "r": ("Sys.setenv({} = {})", "Sys.unsetenv({})"),
    "java": ("System.setProperty({}, {});", "System.clearProperty({});"),
    "bash": ("export {}={}", "unset {}"),
}


def installed() -> dict[str, str]:
    """Returns the names of the installed kernels, by their language and by their own name."""
    importlib.invalidate_caches()
    try:
        kernelspec = importlib.import_module("jupyter_client.kernelspec")
    except Exception:  # noqa: BLE001 - the built-in kernel also replaces a broken installation
        return {}
    # The default kernel comes last, so that it wins among those for Python.
    specs = sorted(kernelspec.KernelSpecManager().get_all_specs().items(), key=lambda item: item[0] == "python3")
    names = {key.lower(): name for name, found in specs for key in (name, found["spec"]["language"])}
    if "typescript" in names:
        names.setdefault("javascript", names["typescript"])
    return names


def result(data: dict[str, Any], is_main: bool) -> dict[str, Any]:
    fields = {FIELDS[kind]: value for kind, value in data.items() if kind in FIELDS}
    if isinstance(fields.get("text"), str):
        fields["text"] = unquote(COLORS.sub("", fields["text"]))
    extra = {kind: value for kind, value in data.items() if kind not in FIELDS}
    return {"type": "result", "is_main_result": is_main, "extra": extra, **fields}


def unquote(text: str) -> str:
    """Kernels show a string as a literal, and E2B as its contents."""
    with contextlib.suppress(SyntaxError, ValueError):
        value = ast.literal_eval(text) if text.startswith(("'", '"')) else None
        if isinstance(value, str):
            return value
    return text


def translate(kind: str, content: dict[str, Any]) -> list[dict[str, Any]]:
    """Converts a message of the IOPub channel."""
    if kind == "stream":
        text = content["text"]
        return [output(content["name"], text[at : at + OUTPUT_CHARACTERS_MAX]) for at in range(0, len(text), OUTPUT_CHARACTERS_MAX)]
    if kind in ("execute_result", "display_data") and content["data"]:
        return [result(content["data"], kind == "execute_result")]
    if kind == "error":
        return [error(content["ename"], content["evalue"], COLORS.sub("", "\n".join(content["traceback"])))]
    return []


class JupyterKernel:
    """A kernel process and its connection."""

    def __init__(self, name: str, cwd: str) -> None:
        self.manager = importlib.import_module("jupyter_client").KernelManager(kernel_name=name)
        self.manager.start_kernel(cwd=cwd, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        provisioner = getattr(self.manager, "provisioner", None)
        self.process: subprocess.Popen[bytes] = provisioner.process if provisioner else self.manager.kernel
        self.language = self.manager.kernel_spec.language.lower()
        self.client = self.manager.client()
        self.count = 0
        self.unread: Any = None

    def connect(self) -> None:
        self.client.start_channels(hb=False)
        try:
            self.client.wait_for_ready(START_SECONDS)
        except RuntimeError as failure:
            command = " ".join(self.manager.kernel_spec.argv)
            raise RuntimeError(f"the Jupyter kernel did not start ({failure}): check the sandbox's memory, and `{command}`") from None
        if self.language == "python":
            source = sys.argv[sys.argv.index("boss_results") + 1] + "\nextend_ipython(shell)"
            self.run(f"exec({source!r}, dict(shell=get_ipython()))")
        elif self.language == "java":
            self.run("System.getenv().forEach(System::setProperty);")

    def execute(self, call: Call) -> None:
        """Raises EOFError if the process exits."""
        if call.env and self.language not in ENV_STATEMENTS:
            call.write(encode(error("ContextError", f"envs: not supported for {self.language}; set them on the sandbox")))
            return
        if not self.count:
            self.connect()
        self.count += 1
        call.write(encode({"type": "number_of_executions", "execution_count": self.count}))
        self.set_env(dict(call.env))
        if not call.is_cancelled:
            self.run(call.code, call)
            if self.manager.kernel_name == "deno":
                self.relay_late_output(call)
        self.set_env({name: os.environ.get(name) for name in call.env})

    def set_env(self, env: dict[str, str | None]) -> None:
        def quote(text: str) -> str:
            return shlex.quote(text) if self.language == "bash" else json.dumps(text, ensure_ascii=False)

        if env:
            assign, unset = ENV_STATEMENTS[self.language]
            lines = [(unset if value is None else assign).format(quote(name), quote(value or "")) for name, value in env.items()]
            self.run("\n".join(lines))

    def run(self, code: str, call: Call | None = None) -> None:
        """Runs code until the kernel is idle again. Without a call, its output is discarded."""
        request = self.client.execute(code, silent=not call, store_history=bool(call), allow_stdin=False, stop_on_error=False)
        has_begun = False
        while True:
            if call and has_begun and call.should_interrupt():
                self.manager.interrupt_kernel()
            try:
                message = self.next_message()
            except queue.Empty:
                if self.process.poll() is not None:
                    raise EOFError from None
                continue
            if message["parent_header"].get("msg_id") != request:
                continue
            kind, content = message["msg_type"], message["content"]
            has_begun = has_begun or kind != "status"
            if kind == "status" and content["execution_state"] == "idle":
                # The replies repeat what has been published, and would pile up.
                while self.client.shell_channel.msg_ready():
                    self.client.shell_channel.get_msg()
                return
            if call:
                for translated in translate(kind, content):
                    call.write(encode(translated))

    def next_message(self) -> Any:
        """IPython sends output on a timer, which can fire within a `print`. This joins the two parts."""
        message, self.unread = self.unread or self.client.get_iopub_msg(timeout=POLL_SECONDS), None
        content = message["content"]
        if self.language == "python" and message["msg_type"] == "stream" and not content["text"].endswith("\n"):
            with contextlib.suppress(queue.Empty):
                following = self.client.get_iopub_msg(timeout=REST_OF_LINE_SECONDS)
                is_alike = all(following[key] == message[key] for key in ("msg_type", "parent_header"))
                if is_alike and following["content"]["name"] == content["name"]:
                    content["text"] += following["content"]["text"]
                else:
                    self.unread = following
        return message

    def relay_late_output(self, call: Call) -> None:
        """Deno can report that it is idle before it sends a cell's output. That output precedes the result of the next cell."""
        marker = uuid.uuid4().hex
        self.client.execute(json.dumps(marker), store_history=False, allow_stdin=False)
        with contextlib.suppress(queue.Empty):
            while not call.is_cancelled:
                message = self.client.get_iopub_msg(timeout=LATE_OUTPUT_SECONDS)
                for translated in translate(message["msg_type"], message["content"]):
                    if translated.get("text") == marker:
                        return
                    call.write(encode(translated))

    def close(self) -> None:
        self.client.stop_channels()
        self.manager.cleanup_resources()
