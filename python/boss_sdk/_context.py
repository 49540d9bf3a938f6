"""Lists and hashes the files of a build context. Symbolic links are never followed."""

import hashlib
import os
import posixpath
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

CHUNK_BYTES = 64 << 10
_TOKEN = re.compile(r"\*\*/|^\*\*|\*\*$|\[\^?[^]]+\]|\\?.")
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


def _translate(token: str) -> str:
    if token.startswith("[") and token != "[":
        return "[" + re.sub(r"(?<!\\)\[", r"\\[", token[1:])
    return _WILDCARDS.get(token) or re.escape(token[-1])


class _Rule:
    """A line of a .dockerignore file."""

    def __init__(self, line: str) -> None:
        self.is_exception = line.startswith("!")
        pattern = posixpath.normpath("/" + line.removeprefix("!").strip()).lstrip("/")
        self.prefix = re.split(r"[*?[\\]", pattern)[0]
        try:
            self.expression = re.compile("".join(map(_translate, _TOKEN.findall(pattern))) + r"(?:/|\Z)", re.DOTALL)
        except re.error as error:
            raise ValueError(f"invalid pattern {line!r} in .dockerignore: {error.msg}") from None

    def may_include_below(self, directory: str) -> bool:
        return self.is_exception and all(left == right for left, right in zip(self.prefix, directory + "/", strict=False))


def read_text(path: Path) -> str:
    data = path.read_bytes()
    return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig")


def chunks(path: Path, size: int) -> Iterator[bytes]:
    """Reads no more than the scanned size, so that a growing log keeps its digest."""
    with path.open("rb") as file:
        while data := file.read(min(size, CHUNK_BYTES)):
            size -= len(data)
            yield data


class Context:
    """A directory without its ignored files. `files` has the path and size of one file for each digest."""

    def __init__(self, root: Path, dockerfile: Path) -> None:
        self.root = root.resolve()
        self.entries: list[dict[str, Any]] = []
        self.files: dict[str, tuple[Path, int]] = {}
        candidates = [Path(f"{dockerfile}.dockerignore"), root / ".dockerignore"]
        lines = next((read_text(path).split("\n") for path in candidates if path.exists()), [])
        self._rules = [_Rule(line.strip()) for line in reversed(lines) if line.strip() and not line.startswith("#")]
        self._add_children(self.root)
        self.entries.sort(key=lambda entry: entry["path"])

    def _add_children(self, parent: Path) -> None:
        for path in parent.iterdir():
            name = path.relative_to(self.root).as_posix()
            is_included = next((rule.is_exception for rule in self._rules if rule.expression.match(name)), True)
            count = len(self.entries)
            info = path.lstat()
            if stat.S_ISDIR(info.st_mode) and (is_included or any(rule.may_include_below(name) for rule in self._rules)):
                self._add_children(path)
            if is_included or len(self.entries) > count:
                self._add(path, name, info)

    def _add(self, path: Path, name: str, info: os.stat_result) -> None:
        entry: dict[str, Any] = {"path": name, "mode": stat.S_IMODE(info.st_mode), "modified_seconds": int(info.st_mtime)}
        if stat.S_ISLNK(info.st_mode):
            entry["link_target"] = os.readlink(path)
        elif stat.S_ISREG(info.st_mode):
            digest = hashlib.sha256()
            for data in chunks(path, info.st_size):
                digest.update(data)
            entry["digest"] = f"sha256:{digest.hexdigest()}"
            self.files[entry["digest"]] = (path, info.st_size)
        elif not stat.S_ISDIR(info.st_mode):
            return
        self.entries.append(entry)
