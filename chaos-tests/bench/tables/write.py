#!/usr/bin/env python3
"""Runs the `boss-bench` commands that each section of docs/benchmarks.md names, and rewrites its table.

templates.txt has the tables, and describes their placeholders.
"""

import argparse
import re
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

HERE = Path(__file__).resolve().parent
NUMBER = r"(?<![\w.])\d+(?:,\d{3})*(?:\.\d+)?"
PLACEHOLDER = re.compile(r"\{(.+?)(?: #(\d+))?(?: /(\d+))?\}")
TABLE = re.compile(r"^((?:\|.*\n)+)", re.MULTILINE)


def sections(text: str) -> dict[str, str]:
    """Returns the text below each heading."""
    parts = re.split(r"^##+ (.*)\n", text, flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def find(output: str, path: str, position: int) -> float:
    """Returns a number from the rest of the line in which the path ends."""
    for label in path.split(" > "):
        _, found, output = output.partition(label)
        if not found:
            raise ValueError(f"the output lacks {label!r} of {{{path}}}; is a peer not installed?")
    numbers = re.findall(NUMBER, output.partition("\n")[0])
    if len(numbers) < position:
        raise ValueError(f"the output has no number {position} after {{{path}}}")
    return float(numbers[position - 1].replace(",", ""))


def fill(row: str, output: str) -> str:
    """Replaces the placeholders of a row with figures of three significant digits."""
    values: list[float] = []

    def figure(match: re.Match[str]) -> str:
        if match[1] == "lower":
            values.append(values[1] / values[0])
        elif match[1] == "higher":
            values.append(values[0] / values[1])
        else:
            values.append(find(output, match[1], int(match[2] or 1)) / int(match[3] or 1))
        return f"{Decimal(f'{values[-1]:.3g}'):,f}"

    return PLACEHOLDER.sub(figure, row)


def check(section: str, template: str) -> None:
    """Checks that the section's table differs from the template only in its figures."""
    table = TABLE.search(section)
    pattern = NUMBER.join(map(re.escape, PLACEHOLDER.split(template)[::4]))
    if not table or not re.fullmatch(pattern, table[1]):
        raise ValueError("its table differs from templates.txt; change both alike")


def measure(bench: Path, section: str) -> str:
    """Runs the section's commands, and returns each followed by its output."""
    outputs = []
    for command in re.findall(r"`boss-bench ([^`]+)`", section):
        print(f"boss-bench {command}", flush=True)
        output = subprocess.check_output([bench, *command.split()], text=True)
        print(output, flush=True)
        outputs += [command, re.sub(" +", " ", output)]
    return "\n".join(outputs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bench", type=Path, help="the path of boss-bench; without it, the tables are only checked")
    parser.add_argument("--page", type=Path, default=HERE.parents[2] / "docs/benchmarks.md")
    parser.add_argument("--only", default="", help="only the sections whose heading contains this text")
    args = parser.parse_args()
    templates = sections((HERE / "templates.txt").read_text())
    headings = [heading for heading in templates if args.only in heading]
    if not headings:
        parser.error(f"--only matches none of: {'; '.join(templates)}")
    failures = []
    for heading in headings:
        template = templates[heading].strip() + "\n"
        section = sections(args.page.read_text()).get(heading, "")
        try:
            check(section, template)
            if args.bench:
                output = measure(args.bench, section)
                table = "".join(fill(row, output) for row in template.splitlines(keepends=True))
                args.page.write_text(args.page.read_text().replace(section, TABLE.sub(table, section, count=1)))
        except (ValueError, ZeroDivisionError, OSError, subprocess.CalledProcessError) as error:
            failures.append(f"{heading} is unchanged: {error}")
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
