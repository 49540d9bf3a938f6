"""The two kinds of step: stages, which test, and preparations, which build or install what stages need."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Preparation:
    """A bash command that runs at most once in a run, before the first stage that needs it."""

    name: str
    command: str
    # Whether a later run on the same product source reuses its output instead of running it again.
    reusable: bool = False


@dataclass(frozen=True)
class Stage:
    """A bash command that is one row of the table."""

    name: str
    command: str
    # In the order in which they must run.
    needs: tuple[Preparation, ...] = ()


Step = Preparation | Stage
