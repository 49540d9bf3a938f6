"""Identifies the source of the checkout in the current directory."""

import hashlib
import os
import re
import subprocess
from pathlib import Path

# Tests, their tools and the manual. bossctl embeds the units of docs/systemd.
NOT_PRODUCT = re.compile(
    r"""
    ^(\.ci|\.config|\.github|packaging/test|packaging/release_check)/
    | ^chaos-tests/
    | ^docs/(?!systemd/)
    | (^|/)tests/ | [/_]tests\.rs$ | \.md$
    """,
    re.VERBOSE,
)
# These decide what the stages compare the product with.
COMPARED = {".ci/release", "docs/reference/configuration.md"}


def git(*arguments: str) -> str:
    """Returns the output of a git command that does not write to the index."""
    return os.fsdecode(subprocess.check_output(["git", "--no-optional-locks", *arguments]))


def commit() -> str:
    """Returns the short name of HEAD, followed by `+` if there are uncommitted changes."""
    return git("rev-parse", "--short=7", "HEAD").strip() + ("+" if git("status", "--porcelain") else "")


def product_files() -> dict[str, str]:
    """Returns the mode and hash of each file from which the programs and packages are built, whether committed or not."""
    names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    return {
        name: f"{os.access(name, os.X_OK)} {hashlib.sha256(Path(name).read_bytes()).hexdigest()}"
        for name in sorted(set(names))
        if Path(name).is_file() and (name in COMPARED or not NOT_PRODUCT.search(name))
    }


def digest(files: dict[str, str]) -> str:
    """Returns a digest of the result of `product_files`."""
    return hashlib.sha256(os.fsencode("".join(f"{name} {state}\0" for name, state in files.items()))).hexdigest()
