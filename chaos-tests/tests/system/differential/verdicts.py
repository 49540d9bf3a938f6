"""Summarizes the outcomes of walk.py as verdicts.json, from which docs/reference/kubernetes.md is generated."""

import collections
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

HONOURED = "honoured"
NO_EFFECT = "without effect"
CHANGED = "not stored as sent"
REFUSED = "refused"
PARTIAL = "with exceptions"
UNTESTED = "not tested"
ZERO_VALUES = ("false", "0", '""', "[]", "{}")


@dataclass
class Outcome:
    """Boss's response to one request that kube-apiserver accepts."""

    kind: str
    value: str
    is_update: bool
    verdict: str
    reason: str


def describe(outcome: Outcome) -> str:
    reason = re.sub(r"\bw[0-9a-f]{10}\b", "NAME", outcome.reason)
    reason = re.sub(r"^((Invalid value|Required value|field is immutable|.*strict decoding error): )+", "", reason)
    # Long hints list what is supported, and would outdate the record with every addition.
    reason = re.sub(r" \([^()]{60,}\)$|: one of .*", "", reason)
    return f"**{outcome.verdict}**: {reason}" if reason else outcome.verdict


def summarize(outcomes: list[Outcome]) -> tuple[str, str]:
    """Returns the verdict of a field, and the text that explains it, if it needs one."""
    if not outcomes:
        return UNTESTED, ""
    if all(outcome.verdict == HONOURED for outcome in outcomes):
        return HONOURED, ""
    significant = [outcome for outcome in outcomes if not outcome.is_update and outcome.value not in ZERO_VALUES] or outcomes
    if len({outcome.verdict for outcome in significant}) == 1 and significant[0].verdict != HONOURED:
        return significant[0].verdict, describe(significant[0]) if significant[0].reason else ""
    exceptions = collections.defaultdict(list)
    for outcome in outcomes:
        if outcome.verdict != HONOURED:
            exceptions[outcome.is_update, describe(outcome)].append(outcome)
    sentences = []
    for (is_update, text), group in exceptions.items():
        values = dict.fromkeys(outcome.value for outcome in group)
        kinds = {outcome.kind for outcome in group}
        tried = {outcome.kind for outcome in outcomes if outcome.is_update == is_update and outcome.value in values}
        subject = ", ".join(f"`{value}`" for value in values)
        if is_update:
            subject = "Removal" if list(values) == ["null"] else "Update"
        scope = f" in {', '.join(sorted(kinds))}" if kinds != tried else ""
        sentences.append(f"{subject}{scope}: {text}.")
    return PARTIAL, " ".join(sentences)


class Verdicts:
    def __init__(self) -> None:
        self.kinds: set[str] = set()
        self.outcomes: dict[tuple[str, str], list[Outcome]] = collections.defaultdict(list)
        self.invalid: dict[tuple[str, str], set[str]] = collections.defaultdict(set)

    def untested(self) -> Iterator[str]:
        """Yields the values that were valid nowhere, for which walk.yaml may lack a base."""
        for (owner, field), values in self.invalid.items():
            if left := values - {outcome.value for outcome in self.outcomes[owner, field]} - set(ZERO_VALUES) - {"[{}]"}:
                yield f"not valid: {owner.rpartition('.')[2]}.{field} {' '.join(sorted(left))}"

    def render(self) -> str:
        """Returns JSON with one line for each type."""
        counts: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
        types: dict[str, dict[str, list[str]]] = collections.defaultdict(lambda: collections.defaultdict(list))
        for (owner, field), outcomes in sorted(self.outcomes.items()):
            verdict, text = summarize(outcomes)
            group, version, name = owner.split(".")[-3:]
            types[f"{name} ({group}/{version})"][text or verdict].append(field)
            counts["Fields"][verdict] += 1
            for outcome in outcomes:
                counts["Updates" if outcome.is_update else "Values"][outcome.verdict] += 1
        lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(fields)}" for name, fields in sorted(types.items()))
        return f'{{"kinds": {len(self.kinds)},\n"counts": {json.dumps(counts, sort_keys=True)},\n"types": {{\n{lines}\n}}}}'
