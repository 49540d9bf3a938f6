"""The messages of E2B's code interpreter, and the formats that E2B adds to those of a notebook."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import json
import math
import sys
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

MESSAGE_BYTES_MAX = 16 << 20
# Converting a larger table could exhaust the memory of the sandbox.
TABLE_CELLS_MAX = 1_000_000


def error(name: str, value: str, trace: str = "") -> dict[str, Any]:
    return {"type": "error", "name": name, "value": value, "traceback": trace}


def output(stream: str, text: str) -> dict[str, Any]:
    return {"type": stream, "text": text, "timestamp": time.time_ns()}


def encode(message: dict[str, Any]) -> str:
    line = json.dumps(message, default=repr)
    if len(line) > MESSAGE_BYTES_MAX:
        # A large table still has its abbreviated text.
        line = json.dumps({**message, "json": None, "data": None, "chart": None}, default=repr)
    if len(line) > MESSAGE_BYTES_MAX:
        return json.dumps(error("ResultTooLarge", "a result has at most 16 MiB: write it to a file"))
    return line


def to_json(value: Any) -> Any:
    """Converts a value to strict JSON, or raises TypeError."""
    if isinstance(value, dict):
        return {str(key): to_json(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [to_json(item) for item in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if value is None or isinstance(value, (str, int)):
        return value
    if hasattr(value, "isoformat"):
        return value.isoformat()
    if hasattr(value, "tolist"):
        return to_json(value.tolist())
    raise TypeError(type(value))


def is_instance(value: object, module: str, name: str) -> bool:
    """Checks the type without importing its module."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def structured(value: Any) -> dict[str, Any]:
    """Returns the field `json`, `data` or `chart` of a result, if the value can be converted."""
    with contextlib.suppress(Exception):
        if isinstance(value, (dict, list)):
            return {"json": to_json(value)}
        if is_instance(value, "pandas", "DataFrame") and value.size <= TABLE_CELLS_MAX:
            return {"data": to_json(value.to_dict(orient="list"))}
        if is_instance(value, "matplotlib.figure", "Figure"):
            return {"chart": to_json(importlib.import_module("e2b_charts").chart_figure_to_dict(value))}
    return {}


class AfterImport:
    """Adapts a module when the code imports it. Importing it in advance would delay every start."""

    def __init__(self, name: str, adapt: Callable[[Any], None]) -> None:
        self.name, self.adapt, self.is_searching = name, adapt, False
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, *_: object, **__: object) -> Any:
        if name != self.name or self.is_searching:
            return None
        self.is_searching = True
        try:
            spec: Any = importlib.util.find_spec(name)
        finally:
            self.is_searching = False
        if spec:
            load = spec.loader.exec_module

            def load_and_adapt(module: object) -> None:
                load(module)
                self.adapt(module)

            spec.loader.exec_module = load_and_adapt
        return spec


def extend_ipython(shell: Any) -> None:
    """Runs in an IPython kernel, and makes its results look like E2B's."""
    standard = shell.display_formatter.format

    def format_value(value: object, *args: Any, **options: Any) -> Any:
        data, metadata = standard(value, *args, **options)
        if data:
            data.update({"e2b/" + name: field for name, field in structured(value).items()})
        return data, metadata

    def display_saved_images(module: Any) -> None:
        save = module.Image.save

        @functools.wraps(save)
        def save_and_display(image: object, fp: object, *args: Any, **options: Any) -> None:
            save(image, fp, *args, **options)
            if isinstance(fp, str):
                importlib.import_module("IPython.display").display(image)

        module.Image.save = save_and_display

    shell.display_formatter.format = format_value
    shell.display_formatter.formatters["text/plain"].max_seq_length = 0
    shell.events.register("pre_execute", importlib.invalidate_caches)
    AfterImport("PIL.Image", display_saved_images)
