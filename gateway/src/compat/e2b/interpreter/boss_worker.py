"""The process of the built-in kernel. It needs only the standard library."""

from __future__ import annotations

import ast
import base64
import contextlib
import importlib
import io
import json
import linecache
import os
import signal
import subprocess
import sys
import textwrap
import traceback
import types
from typing import Any

from boss_results import AfterImport, encode, error, structured

# How the other languages are run. They keep nothing between two calls.
SHELLS = {"bash": ["bash", "-c"], "sh": ["sh", "-c"], "javascript": ["node", "-p"]}
FORMATS = ("html", "markdown", "svg", "png", "jpeg", "latex", "json")


def result(value: object, is_main: bool) -> dict[str, Any]:
    """A value as a notebook shows it."""
    text = value if type(value) is str else repr(value)
    shown: dict[str, Any] = {"type": "result", "is_main_result": is_main, "text": text, **structured(value)}
    for name in FORMATS:
        method = getattr(type(value), "_repr_" + name + "_", None)
        try:
            data = method(value) if callable(method) else None
        except Exception:  # noqa: BLE001 - the other formats are still of use
            data = None
        data = data[0] if isinstance(data, tuple) else data
        if data is not None:
            shown[name] = base64.b64encode(data).decode() if isinstance(data, bytes) else data
    return shown


class Worker:
    """Runs the code of one context. Its own standard output and error are the code's."""

    def __init__(self, requests: int, replies: int) -> None:
        for descriptor in (requests, replies):
            os.set_inheritable(descriptor, False)
        self.requests, self.replies = os.fdopen(requests, "rb"), os.fdopen(replies, "wb")
        # pickle, multiprocessing and unittest look for the code's definitions in this module.
        self.module = types.ModuleType("__main__")
        self.variables = vars(self.module)
        self.variables["display"] = self.display
        self.streams: list[Any] = [sys.stdout, sys.stderr]
        self.count = 0
        self.may_interrupt = False
        self.is_interrupt_pending = False

    def run(self) -> None:
        signal.signal(signal.SIGINT, self.interrupt)
        os.environ.setdefault("MPLBACKEND", "agg")
        AfterImport("matplotlib.pyplot", lambda pyplot: setattr(pyplot, "show", lambda *_, **__: self.show_figures()))
        for stream in self.streams:
            stream.reconfigure(line_buffering=True, write_through=False)
        sys.argv = [""]
        sys.path.insert(0, "")
        sys.modules["__main__"] = self.module
        for line in self.requests:
            request = json.loads(line)
            self.count += 1
            self.is_interrupt_pending = False
            self.send({"type": "number_of_executions", "execution_count": self.count})
            before = {name: os.environ.get(name) for name in request["env"]}
            try:
                os.environ.update(request["env"])
                try:
                    self.allow_interrupt()
                    self.execute(request["code"], request["language"])
                finally:
                    self.may_interrupt = False
            except BaseException as failure:  # noqa: BLE001 - whatever the code raises is its result
                self.send(error(type(failure).__name__, str(failure), self.trace(failure)))
            for name, value in before.items():
                if value is None:
                    os.environ.pop(name, None)
                else:
                    os.environ[name] = value
            self.send({"type": "end_of_execution"})

    def interrupt(self, *_: object) -> None:
        self.is_interrupt_pending = not self.may_interrupt
        if self.may_interrupt:
            raise KeyboardInterrupt

    def allow_interrupt(self) -> None:
        """The supervisor signals as soon as it has read a line, which may be before the worker goes on."""
        self.may_interrupt = True
        if self.is_interrupt_pending:
            self.interrupt()

    def execute(self, code: str, language: str) -> None:
        if language in SHELLS:
            subprocess.run([*SHELLS[language], code], check=True)
            return
        name = "<cell " + str(self.count) + ">"
        linecache.cache[name] = (len(code), None, code.splitlines(True), name)
        tree = self.parse(code, name)
        last = tree.body[-1] if tree.body and not code.rstrip().endswith(";") else None
        expression = ast.Expression(last.value) if isinstance(last, ast.Expr) else None
        if expression:
            tree.body.pop()
        # An earlier cell may have installed a package.
        importlib.invalidate_caches()
        try:
            self.evaluate(tree, name, "exec")
            value = self.evaluate(expression, name, "eval") if expression else None
        finally:
            self.show_figures()
        if value is not None:
            self.variables["_"] = value
            self.send(result(value, True))

    def parse(self, code: str, name: str) -> ast.Module:
        """Takes a notebook's indented cell, !command and %pip lines, if the code is not Python without that."""
        try:
            return ast.parse(code, name)
        except SyntaxError:
            lines = []
            for line in textwrap.dedent(code).splitlines():
                text = line.lstrip()
                if text.startswith(("!", "%pip ")):
                    line = line[: len(line) - len(text)] + "__import__('os').system(" + repr(text[1:]) + ") and None or None"
                lines.append("" if text.startswith("%matplotlib") else line)
            return ast.parse("\n".join(lines), name)

    def evaluate(self, tree: ast.Module | ast.Expression, name: str, mode: str) -> object:
        compiled = compile(tree, name, mode, getattr(ast, "PyCF_ALLOW_TOP_LEVEL_AWAIT", 0), dont_inherit=True)
        value = eval(compiled, self.variables)
        # CO_COROUTINE: the code has an await outside of any function.
        if compiled.co_flags & 0x80:
            import asyncio

            if not hasattr(self, "loop"):
                self.loop = asyncio.new_event_loop()
            return self.loop.run_until_complete(value)
        return value

    def show_figures(self) -> None:
        pyplot: Any = sys.modules.get("matplotlib.pyplot")
        for number in pyplot.get_fignums() if pyplot else []:
            image, figure = io.BytesIO(), pyplot.figure(number)
            # Close it first, so that a figure that cannot be drawn fails only one cell.
            pyplot.close(figure)
            figure.savefig(image, format="png", bbox_inches="tight")
            self.send({**result(figure, False), "png": base64.b64encode(image.getvalue()).decode()})

    def display(self, *values: object) -> None:
        for value in values:
            self.send(result(value, False))

    def trace(self, failure: BaseException) -> str:
        """Without the frames of this file."""
        frames = failure.__traceback__
        while frames and frames.tb_frame.f_globals is globals():
            frames = frames.tb_next
        return "".join(traceback.format_exception(type(failure), failure, frames))

    def send(self, message: dict[str, Any]) -> None:
        line = encode(message)
        # An interrupt must not cut the line.
        was, self.may_interrupt = self.may_interrupt, False
        for stream in self.streams:
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        self.replies.write(line.encode() + b"\n")
        self.replies.flush()
        if was:
            self.allow_interrupt()


def main(requests: str, replies: str) -> None:
    Worker(int(requests), int(replies)).run()
