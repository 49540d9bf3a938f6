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


def git(*arguments: str) -> str:
    """Returns the output of a git command that does not write to the index."""
    return os.fsdecode(subprocess.check_output(["git", "--no-optional-locks", *arguments]))


def commit() -> str:
    """Returns the short name of HEAD, followed by `+` if there are uncommitted changes."""
    return git("rev-parse", "--short=7", "HEAD").strip() + ("+" if git("status", "--porcelain") else "")


def product_digest() -> str:
    """Returns a digest of the files from which the programs and packages are built, whether committed or not."""
    names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    digest = hashlib.sha256()
    for name in sorted(set(names)):
        path = Path(name)
        if path.is_file() and not NOT_PRODUCT.search(name):
            content = hashlib.sha256(path.read_bytes()).hexdigest()
            digest.update(os.fsencode(f"{name} {os.access(path, os.X_OK)} {content}\0"))
    return digest.hexdigest()
