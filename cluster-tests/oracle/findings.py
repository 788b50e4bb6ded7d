"""Collects the faults of a run, and prints the smallest case of each kind."""

from collections import Counter, defaultdict
from dataclasses import dataclass

from .lab import Imported


class Invalid(Exception):
    """The old program refuses a generated configuration."""


@dataclass(frozen=True)
class Finding:
    kind: str
    seed: int
    source: str
    details: list[str]
    imported: Imported


class Tally:
    def __init__(self) -> None:
        self.imports = 0
        self.lossless = 0
        self.comparisons = 0
        self.invalid = 0
        self.losses: Counter[str] = Counter()
        self.findings: dict[str, dict[int, Finding]] = defaultdict(dict)

    def count_import(self, imported: Imported, comparisons: int) -> None:
        losses = {note.message for note in imported.notes if note.verdict == "lost"}
        self.imports += 1
        self.lossless += bool(imported.cluster) and not losses
        self.comparisons += comparisons
        self.losses.update(losses)

    def add(self, finding: Finding) -> None:
        self.findings[finding.kind].setdefault(finding.seed, finding)

    def print(self, program: str, is_verbose: bool) -> None:
        for kind, by_seed in sorted(self.findings.items()):
            smallest = min(by_seed.values(), key=lambda it: len(it.source))
            seeds = ", ".join(map(str, list(by_seed)[:8]))
            print(f"\n== {program}: {kind}, in {len(by_seed)} cases ({seeds}); the smallest is {smallest.seed}")
            print(smallest.source + "".join(f"-> {line}\n" for line in smallest.details), end="")
            if is_verbose:
                print(smallest.imported.cluster)
                for note in smallest.imported.notes:
                    print(f"{note.line}: {note.verdict}: {note.message}")
        if is_verbose:
            for message, count in self.losses.most_common():
                print(f"{count:5} lost: {message}")
        faulty = {seed for by_seed in self.findings.values() for seed in by_seed}
        print(
            f"{program}: {self.imports} configurations, {self.lossless} without a loss,"
            f" {self.comparisons} comparisons, {len(faulty)} with a fault;"
            f" {self.invalid} more were invalid"
        )
