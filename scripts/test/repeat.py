#!/usr/bin/python3
"""Repeats each test of `make test` that uses threads, sockets or the real clock, and prints the failure rates.

Half of the runs are made beside busy loops. The test that has had the least time runs next, so quick tests get all
their runs, and slow ones share the remaining time. A lab scenario that passes only at its second attempt has failed.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve()
CPUS = len(os.sched_getaffinity(0))
# A test that runs longer hangs. The same limit as in .config/nextest.toml.
TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class Test:
    program: Path
    package: Path
    name: str

    def run(self, folder: Path, variables: dict[str, str]) -> bool:
        """Runs the test in a process of its own, and leaves its output in `folder`. Returns whether it has passed."""
        variables = {**os.environ, **variables, "CYGNET_RUN_FOLDER": str(folder)}
        # With one thread, the harness may run the test on the main thread, where detect.c does not see it.
        command = [str(self.program), "--exact", self.name, "--nocapture", "--test-threads=2"]
        with open(folder / "output.txt", "wb") as output:
            process = subprocess.Popen(
                command, cwd=self.package, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        # `wait` with a timeout polls, which would double the time of quick tests.
        timer = threading.Timer(TIMEOUT_SECONDS, process.kill)
        timer.start()
        status = process.wait()
        timer.cancel()
        return status == 0 and not any(folder.glob("*/flaky"))


@dataclass
class Tally:
    started: int = 0
    finished: int = 0
    failed: int = 0
    seconds: float = 0.0

    def time_used(self) -> float:
        """Includes an estimate for the runs in progress."""
        if self.finished == 0:
            return self.started * TIMEOUT_SECONDS
        return self.started * self.seconds / self.finished


class Series:
    """The runs of all tests under one load."""

    def __init__(self, tests: list[Test], runs: int, seconds: float, logs: Path) -> None:
        self.tallies = {test: Tally() for test in tests}
        self.unfinished = list(self.tallies.items())
        self.runs = runs
        self.deadline = time.monotonic() + seconds
        self.logs = logs
        self.lock = threading.Lock()

    def run(self, jobs: int) -> None:
        with ThreadPoolExecutor(jobs) as pool:
            try:
                for job in [pool.submit(self.work) for _ in range(jobs)]:
                    job.result()
            finally:
                with self.lock:
                    self.unfinished.clear()

    def start_next(self) -> Test | None:
        with self.lock:
            if not self.unfinished:
                return None
            test, tally = min(self.unfinished, key=lambda entry: entry[1].time_used())
            if tally.started > 0 and time.monotonic() > self.deadline:
                return None
            tally.started += 1
            if tally.started == self.runs:
                self.unfinished.remove((test, tally))
            return test

    def work(self) -> None:
        while test := self.start_next():
            folder = Path(tempfile.mkdtemp(dir=self.logs))
            began = time.monotonic()
            has_passed = test.run(folder, {})
            with self.lock:
                tally = self.tallies[test]
                tally.finished += 1
                tally.seconds += time.monotonic() - began
                if not has_passed:
                    tally.failed += 1
                    print(f"FAILED {test.name}: {folder}/output.txt", flush=True)
            if has_passed:
                shutil.rmtree(folder)

    def report(self, load: str) -> int:
        """Prints the rates of the tests that have failed, and writes all to a file. Returns the number of failures."""
        with open(self.logs / f"{load}.txt", "w") as table:
            for test, tally in self.tallies.items():
                rate = f"{tally.failed:3} of {tally.finished:3} failed ({tally.failed / tally.finished:6.1%})"
                line = f"{rate} {tally.seconds / tally.finished:8.3f} s  {test.package.name} {test.name}"
                print(line, file=table)
                if tally.failed:
                    print(line)
        runs = [tally.finished for tally in self.tallies.values()]
        failed = sum(tally.failed for tally in self.tallies.values())
        print(f"{load}: {failed} of {sum(runs)} runs failed ({table.name})")
        print(f"  {runs.count(self.runs)} of {len(runs)} tests had all {self.runs} runs, the slowest {min(runs)}")
        sys.stdout.flush()
        return failed


def output_lines(*command: str | Path) -> list[str]:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()


def listed_names(program: Path, *options: str) -> set[str]:
    return {line.removesuffix(": test") for line in output_lines(program, "--list", "--format=terse", *options)}


def build_tests(tier: str) -> list[Test]:
    """Builds the test programs, and returns the tests of a tier."""
    names = set(output_lines(HERE / "run.sh", tier, "--names"))
    tests: list[Test] = []
    for message in map(json.loads, output_lines(HERE / "run.sh", tier, "--programs")):
        if not message.get("executable"):
            continue
        program = Path(message["executable"])
        package = Path(message["manifest_path"]).parent
        if program.name == "cygnet":
            os.environ.setdefault("CYGNET_BIN", str(program))
        # The simulator's threads only share out seeds, each of which gives the same run every time.
        if message["profile"]["test"] and package.name != "sim":
            active = listed_names(program) - listed_names(program, "--ignored")
            tests += [Test(program, package, name) for name in sorted(active & names)]
    return tests


def select_timing_dependent(tests: list[Test]) -> list[Test]:
    """Runs each test under detect.c, and returns those that do not pass there."""
    with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor(CPUS) as pool:
        library = f"{scratch}/detect.so"
        subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, HERE / "detect.c"], check=True)

        def is_pure(test: Test) -> bool:
            return test.run(Path(scratch), {"LD_PRELOAD": library, "TMPDIR": scratch})

        return [test for test, pure in zip(tests, pool.map(is_pure, tests)) if not pure]


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    loops = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in range(count)]
    try:
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text)


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not a regular expression: {error}") from error


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("name", nargs="?", type=pattern, default=".", help="a regular expression that selects tests")
    parser.add_argument("--tier", choices=["quick", "lab", "full"], default="quick", help="see .config/tiers.txt")
    parser.add_argument("--runs", type=positive, default=200, help="runs of each test, under both loads together")
    parser.add_argument("--minutes", type=positive, default=120, help="time limit; each test runs at least twice")
    parser.add_argument("--jobs", type=positive, default=2 * CPUS, help="tests at a time")
    parser.add_argument("--loops", type=positive, default=2 * CPUS, help="busy loops")
    options = parser.parse_args()
    # The busy loops must not outlive a cancelled job.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The cases of `make test`, so that a failure comes from timing.
    os.environ.setdefault("PROPTEST_RNG_SEED", "1")
    os.environ.setdefault("CYGNET_SEED", "1")

    named = [test for test in build_tests(options.tier) if options.name.search(test.name)]
    if not named:
        parser.error(f"no test of the tier {options.tier} matches {options.name.pattern!r}")
    tests = select_timing_dependent(named)
    print(f"{len(tests)} of {len(named)} tests use threads, sockets or the clock", flush=True)
    if not tests:
        parser.error("there is nothing to repeat")
    logs = TARGET / "test-runs" / time.strftime("%Y%m%d-%H%M%S-repeat")
    logs.mkdir(parents=True, exist_ok=True)
    failed = 0
    for load, loops in [("idle", 0), ("busy", options.loops)]:
        series = Series(tests, runs=(options.runs + 1) // 2, seconds=options.minutes * 60 / 2, logs=logs)
        with busy_loops(loops):
            series.run(options.jobs)
        failed += series.report(load)
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as failure:
        sys.exit(failure.returncode)
    except KeyboardInterrupt:
        sys.exit(130)
