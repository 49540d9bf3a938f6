"""Fails if a command, a flag or a configuration key of the last release no longer exists."""

import argparse
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import man

PROGRAMS = ("bossctl", "boss-server", "boss-node")
FLAG = re.compile(r"(?:^|, )(--?[A-Za-z0-9][A-Za-z0-9-]*)")


def command_flags(program: Path, words: list[str]) -> Iterator[str]:
    """Yields the command, its flags, and those of its subcommands, from their `--help`."""
    command = " ".join([program.name, *words])
    yield command
    sections = man.sections(man.output([str(program), *words, "--help"]))
    for heading, lines in sections[2:]:
        if heading not in man.NON_COMMAND_SECTIONS:
            items = (item[1] for line in lines if (item := man.ITEM.fullmatch(line)))
            yield from (f"{command} {flag}" for item in items for flag in FLAG.findall(item))
    for word in man.subcommands(sections):
        yield from command_flags(program, [*words, word])


def flags(programs: Path) -> set[str]:
    """Returns the commands and flags of the programs in a directory."""
    return {flag for program in PROGRAMS for flag in command_flags(programs / program, [])}


def config_keys(checkout: Path) -> set[str]:
    """Returns the keys in the generated reference, which a test keeps equal to those of the code."""
    keys = set()
    file = ""
    for line in (checkout / "docs/reference/configuration.md").read_text().splitlines():
        if line.startswith("## "):
            file = line.removeprefix("## ")
        elif row := re.match(r"\| `([^`]+)` \|", line):
            keys.add(f"{file} {row[1]}")
    return keys


def main() -> int:
    """Prints what was removed, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("interface", choices=("flags", "config"))
    parser.add_argument("release", type=Path, help="the last release: its programs for flags, its source for config")
    parser.add_argument("current", type=Path, help="the same directory of this build")
    options = parser.parse_args()
    read = flags if options.interface == "flags" else config_keys
    released = read(options.release.resolve())
    if not released:
        sys.exit(f"nothing to compare in {options.release}: has the format of the reference changed?")
    removed = sorted(released - read(options.current.resolve()))
    for name in removed:
        print(f"removed: {name}")
    print(f"{len(removed)} of the last release's {len(released)} entries were removed.")
    return 1 if removed else 0


if __name__ == "__main__":
    sys.exit(main())
