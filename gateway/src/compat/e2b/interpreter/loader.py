"""Runs the code interpreter from its command line, so that it needs no file in the sandbox. It works on Python 3.7 and later.

The arguments are the main module with its parameters, this text, and the name and the source of each module.
"""

import sys

# A user's file, such as random.py, must not take the place of a standard module.
if "" in sys.path:
    sys.path.remove("")

import importlib.machinery
import types
from typing import Any

SOURCES = dict(zip(sys.argv[3::2], sys.argv[4::2]))


class Importer:
    """Imports the modules on the command line."""

    def find_spec(self: Any, name: str, *_: object, **__: object) -> Any:
        return importlib.machinery.ModuleSpec(name, self) if name in SOURCES else None

    def create_module(self, _: object) -> None:
        return None

    def exec_module(self, module: types.ModuleType) -> None:
        exec(compile(SOURCES[module.__name__], module.__name__, "exec"), vars(module))  # noqa: S102


sys.meta_path.insert(0, Importer())
main, *parameters = sys.argv[1].split()
__import__(main).main(*parameters)
