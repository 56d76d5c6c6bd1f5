"""
Runs the checks of a release that have not yet passed on the current files.

``make release-checks`` runs this module (see ``docs/design/release.rst``). Each check
lists its *inputs*, the files that can affect it. When it passes, a file in ``RESULTS``
records its command and a digest of its inputs, and the check counts as passed for as
long as both match. The exit status is 0 only if that is true of every check.

Nine checks have all of kvd among their inputs. The others run once for each version,
and again after a change to the packages that they are about.
"""

import argparse
import hashlib
import json
import os
import subprocess
import sys
from collections.abc import MutableMapping, Sequence
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

from tools.checks import Checks, Result, format_row, run_program

RESULTS = Path("tests/long/results")
LOGS = Path("build/release-checks")
# The resources of which there is only one.
PORTS = "the loopback ports"
# The pods of make kubernetes have priority, and starve tests that depend on timing.
TIMELY_CPU = "CPU time without delay"
PACKAGES = "the release's files in dist"
# Patterns for the variables that select tests, scale them down or change their subject.
# MAKEFLAGS holds those of make's command line, which would override the Makefile's.
NARROWING_VARIABLES = (
    *("*MAKEFLAGS", "TEST_*", "ONLY", "PYTEST_ADDOPTS", "UPGRADE_FROM", "VERSIONS"),
    *("CONNECTIONS", "ITEMS", "MEMORY_MIB", "MINUTES", "QUOTAS", "STORED_KEYS"),
)


class Check(NamedTuple):
    """
    A check of a release.

    :ivar command: a make target and its variables. ``{seed}`` stands for a number that
        changes with the inputs, and ``{version}`` for the version of the packages.
    :ivar inputs: patterns for ``fnmatch``, in which ``*`` also matches a slash. The
        last one that matches a path decides, and a leading ``!`` excludes the path.
    :ivar shortened_by: further variables, which ``--full`` omits.
    :ivar resources: checks that share a resource run one at a time, in order.
    """

    command: str
    inputs: tuple[str, ...]
    shortened_by: str = ""
    resources: tuple[str, ...] = (PORTS,)

    @property
    def target(self) -> str:
        """The make target, which also names the check."""
        return self.command.split(maxsplit=1)[0]

    @property
    def follows_packages(self) -> bool:
        """Whether a pass holds only for the packages that it built or installed."""
        return PACKAGES in self.resources and self.inputs == EVERYTHING

    def reads(self, path: str) -> bool:
        """Return whether a file is one of the inputs."""
        for pattern in (f"!{RESULTS}/*", *reversed(self.inputs)):
            if fnmatch(path, pattern.removeprefix("!")):
                return not pattern.startswith("!")
        return False


EVERYTHING = ("*",)
# A new file affects every check, unless it is in one of these places.
COMMON = (
    *EVERYTHING,
    *("!*.rst", "!docs/*", "!deploy/*", "!.github/*", "!bench/*"),
    *("!tools/*checks.py", "!tools/stages.py"),
    *("!tools/release.sh", "!tools/debian.sh"),
    "!tests/*/test_*.py",
    *("!tests/browser/*", "!tests/fuzzer/*", "!tests/installation/*"),
    *("!tests/integration/*", "!tests/long/*", "!tests/project/*"),
    "!tests/simulator/*",
)
# What a check depends on if it runs once for each version, apart from its subject.
ONCE = (*COMMON, "!kvd/*", "kvd/__init__.py", "!newsfragments/*", "!tests/unit/*")
# The benchmarks, without their results, which are measured again for each release.
BENCH = ("bench/*", "!bench/published/*", "!bench/baseline.json")
INTEGRATION = (
    *COMMON,
    *("tests/integration/*", "tests/conformance/*", "tests/long/fresh/runbook.py"),
    *("*.rst", "docs/*", "deploy/*", "bench/*"),
)
# The helpers of the integration tests, for a check that runs only some of those tests.
INTEGRATION_HELPERS = (*ONCE, "tests/integration/*", "!tests/*/test_*.py", *BENCH)
CGROUPS = ("tests/long/memory_cgroup.py", "tests/fuzzer/*")
S3_TESTS = ("tests/long/s3/*", "tests/unit/features/backup/*")
# The subjects that several checks share.
CONSENSUS = ("kvd/raft/*", "kvd/replica/node/*", "kvd/replica/transport/*")
DISK = ("kvd/replica/storage/*", "kvd/replica/disk_*", "kvd/frontend/space/*")
LOCKS = ("kvd/client/*", "kvd/frontend/v3/concurrency/*", "kvd/frontend/v3/lease/*")
# This is the longest check, and the others cover the rest of the server. Chart.yaml and
# the patch for kubeadm are left out, because every release changes the version in them.
KUBERNETES = (
    *("tests/long/kubernetes/*", "tests/long/s3/seaweedfs.py", "deploy/alerts.yml"),
    *("deploy/Dockerfile", ".dockerignore", "deploy/helm/*", "!*/Chart.yaml"),
    *("kvd/bootstrap/*", "kvd/features/autopilot/*", "kvd/features/metrics_port.py"),
    *("kvd/frontend/admin/status.py", "tools/install_python.sh", ".python-version"),
)

CHECKS = (
    # This must end before another check creates a mount namespace, whose copy of a
    # mount would keep a file system alive after its simulated power failure.
    Check(
        "file-systems BUILD=native",
        (*ONCE, "tests/long/file_systems.py", *DISK),
        resources=(PORTS, TIMELY_CPU, PACKAGES),
    ),
    Check(
        "kubernetes BUILD=native ELECTION_TIMEOUT=5000",
        KUBERNETES,
        "UPGRADE_FROM=previous",
        resources=(TIMELY_CPU,),
    ),
    Check(
        "helm-values BUILD=native",
        (
            *KUBERNETES,
            "docs/operations/helm-values.rst",
            *("tests/support/polling.py", "tests/support/releases.py"),
        ),
        resources=(TIMELY_CPU,),
    ),
    Check(
        "upgrade BUILD=native",
        (*COMMON, "tests/long/upgrade/*"),
        "UPGRADE_FROM=previous",
    ),
    Check("s3 BUILD=native", (*ONCE, *S3_TESTS, "kvd/features/backup/*")),
    Check("bad-network BUILD=native", (*ONCE, "tests/long/bad_network.py", *LOCKS)),
    Check("memory-limit BUILD=native", (*COMMON, *CGROUPS)),
    Check(
        "disk-budget BUILD=native",
        (*ONCE, *CGROUPS, "tests/long/disk_budget.py", *S3_TESTS, *DISK),
        "QUOTAS=5",
    ),
    Check(
        "large-queue BUILD=native",
        (
            *ONCE,
            "tests/long/large_queue.py",
            "kvd/client/recipes/*",
            "kvd/store/mvcc/*",
        ),
        "ITEMS=10000",
    ),
    Check(
        "lock-contention BUILD=native",
        (*INTEGRATION_HELPERS, "tests/integration/contention/*", *LOCKS),
    ),
    Check(
        "recovery BUILD=native",
        (*INTEGRATION_HELPERS, "tests/long/recovery/*", *LOCKS, "kvd/net/admission/*"),
        resources=(PORTS, TIMELY_CPU),
    ),
    Check(
        "large-move BUILD=native",
        (
            *INTEGRATION_HELPERS,
            *("tests/integration/kvctl/test_move.py", "kvd/cli/kvctl/commands/move/*"),
            *("kvd/cli/kvctl/transfer/*", "tests/unit/cli/kvctl/conftest.py"),
        ),
    ),
    Check(
        "life BUILD=native",
        (
            *(*ONCE, "tests/long/life/*", "docs/operations/*"),
            *("kvd/bootstrap/*", "kvd/net/tls/*"),
        ),
    ),
    Check(
        "stable-leader BUILD=native",
        (
            *ONCE,
            "tests/long/stable_leader.py",
            "tests/long/crowd/clients.py",
            *BENCH,
            *CONSENSUS,
        ),
        resources=(PORTS, TIMELY_CPU),
    ),
    Check("soak BUILD=native", (*ONCE, *BENCH, *CONSENSUS), "MINUTES=10"),
    # These two run every integration test on the native build.
    Check(
        "delays BUILD=native SEED={seed}",
        (*INTEGRATION, "tests/long/delays/*"),
        resources=(PORTS, TIMELY_CPU),
    ),
    Check("not-delayed BUILD=native", INTEGRATION),
    Check(
        "seeds BUILD=native SEED={seed} SEEDS=5000",
        (*COMMON, "tests/simulator/*", "!tests/*/test_*.py"),
        "SEEDS=1000",
        resources=(),
    ),
    Check(
        "fuzz BUILD=native",
        (*ONCE, "tests/fuzzer/*", "kvd/net/*", "kvd/frontend/grpc/*"),
        "MINUTES=15",
        resources=(),
    ),
    Check("test-all", EVERYTHING, resources=(PORTS, TIMELY_CPU)),
    Check("newest-deps", (*ONCE, "kvd/base/twisted_compat.py", "kvd/net/tls/*")),
    Check("pythons", (*ONCE, "tests/long/pythons.py")),
    # The source archive contains every file.
    Check("release", EVERYTHING, resources=(PACKAGES,)),
    Check(
        "installation WHEELS=dist/{version}/*.whl",
        EVERYTHING,
        resources=(PACKAGES, PORTS),
    ),
    Check("packages-debian12", EVERYTHING, resources=(PACKAGES, PORTS)),
    Check(
        "packages-debian13",
        (*ONCE, "tests/long/fresh/*", "tools/*.sh", "deploy/debian/*", "deploy/kvd*"),
        resources=(PACKAGES, PORTS),
    ),
)


class Pass(NamedTuple):
    """
    The record of a check that has passed.

    :ivar digest: the SHA-256 of the inputs' paths, modes and contents.
    :ivar packages: the SHA-256 of ``SHA256SUMS`` if the check built or installed the
        packages, and otherwise "".
    """

    command: str
    commit: str
    seconds: int
    counts: str
    digest: str
    packages: str


def output_of(*command: str) -> str:
    """Run a command, and return its output."""
    return subprocess.check_output(command, text=True).strip()


def files_changed_since(commit: str) -> list[str]:
    """Return the paths that differ between a commit and the checkout."""
    tracked = output_of("git", "diff", "--name-only", "--no-renames", commit)
    untracked = output_of("git", "ls-files", "--others", "--exclude-standard")
    paths = [*tracked.splitlines(), *untracked.splitlines()]
    return [path for path in paths if not Path(path).is_relative_to(RESULTS)]


def packages_digest(directory: Path) -> str:
    """Return the SHA-256 of a release's ``SHA256SUMS``, or "" if a file differs."""
    sums = directory / "SHA256SUMS"
    if not sums.exists():
        return ""
    command = ["sha256sum", "--check", sums.name]
    if subprocess.run(
        command, cwd=directory, capture_output=True, check=False
    ).returncode:
        return ""
    return hashlib.sha256(sums.read_bytes()).hexdigest()


class ReleaseChecks(Checks):
    """
    Runs checks on the current commit, and records those that pass.

    :param is_full: whether the checks run for their full durations.
    :ivar by_command: the checks, by the arguments that ``make`` gets.
    """

    def __init__(self, checks: Sequence[Check], *, is_full: bool) -> None:
        super().__init__(LOGS)
        self._commit = output_of("git", "rev-parse", "--short", "HEAD")
        self._version = output_of(sys.executable, "setup.py", "--version")
        # Each entry has a file's mode, type and hash, and then a tab and its path.
        self._files = output_of("git", "ls-tree", "-rz", "HEAD").split("\0")[:-1]
        self._is_full = is_full
        self.by_command = {self._command(check): check for check in checks}

    def current_pass(self, command: str) -> Pass | None:
        """Return a check's recorded pass, unless something has changed since."""
        check = self.by_command[command]
        try:
            recorded = Pass(**json.loads(self._record(check).read_text()))
        except OSError, ValueError, TypeError:
            return None
        # A pass at the full duration also counts for the shortened check.
        commands = {command, self._expand(check, check.command)}
        if recorded.command not in commands or recorded.digest != self._digest(check):
            return None
        if self._changed_inputs(check):
            return None
        if check.follows_packages and not (
            recorded.packages and recorded.packages == self._packages()
        ):
            return None
        return recorded

    def forget(self, command: str) -> None:
        """Delete a check's recorded pass, so that the check runs again."""
        self._record(self.by_command[command]).unlink(missing_ok=True)

    def run(self, check: str) -> Result:
        """Run a check, unless its pass has outlasted the checks before it."""
        if recorded := self.current_pass(check):
            return Result(True, recorded.seconds, recorded.counts)
        result = super().run(check)
        if changed := ", ".join(self._changed_inputs(self.by_command[check])):
            with self.log(check).open("a") as log:
                print(
                    f"run this check again, because of changes to {changed}", file=log
                )
            return result._replace(has_passed=False)
        if result.has_passed:
            self._record_pass(check, result)
        else:
            self.forget(check)
        return result

    def must_follow(self, command: str, earlier: str) -> bool:
        """Return whether two checks share a resource."""
        resources = set(self.by_command[command].resources)
        return not resources.isdisjoint(self.by_command[earlier].resources)

    def _record_pass(self, command: str, result: Result) -> None:
        check = self.by_command[command]
        recorded = Pass(
            command,
            self._commit,
            result.seconds,
            result.counts,
            self._digest(check),
            self._packages() if check.follows_packages else "",
        )
        RESULTS.mkdir(parents=True, exist_ok=True)
        self._record(check).write_text(json.dumps(recorded._asdict(), indent=2) + "\n")

    def _changed_inputs(self, check: Check) -> list[str]:
        """Return the inputs that someone has changed since the checks started."""
        return [*filter(check.reads, files_changed_since(self._commit))]

    def _record(self, check: Check) -> Path:
        return RESULTS / f"{check.target}.json"

    def _packages(self) -> str:
        return packages_digest(Path("dist", self._version))

    def _digest(self, check: Check) -> str:
        inputs = (file for file in self._files if check.reads(file.partition("\t")[2]))
        return hashlib.sha256("\n".join(inputs).encode()).hexdigest()

    def _expand(self, check: Check, template: str) -> str:
        seed = int(self._digest(check)[:8], 16) * 10_000
        return template.format(seed=seed, version=self._version)

    def _command(self, check: Check) -> str:
        shortened_by = "" if self._is_full else check.shortened_by
        words = self._expand(check, f"{check.command} {shortened_by}").split()
        # Keep only the last value of each variable.
        return " ".join({word.partition("=")[0]: word for word in words}.values())


def print_table(release: ReleaseChecks) -> bool:
    """Print where each check has passed, and return whether all of them have."""
    passes = {command: release.current_pass(command) for command in release.by_command}
    width = max(map(len, passes))
    for command, recorded in passes.items():
        if recorded is None:
            print(f"{command:{width}}  has not passed")
            continue
        packages = recorded.packages and f"SHA256SUMS {recorded.packages[:12]}"
        notes = "  ".join(filter(None, [recorded.commit, recorded.counts, packages]))
        print(
            format_row(recorded.command, Result(True, recorded.seconds, notes), width)
        )
    return all(passes.values())


def parse_arguments(
    arguments: Sequence[str] | None, targets: Sequence[str]
) -> argparse.Namespace:
    """Parse the command line, and exit if it or the checkout is unusable."""
    parser = argparse.ArgumentParser(prog="make release-checks", description=__doc__)
    parser.add_argument("--only", type=str.split, default=[], help="targets to run")
    parser.add_argument("--again", type=str.split, default=[], help="targets to repeat")
    parser.add_argument("--full", action="store_true", help="do not shorten checks")
    parser.add_argument("--jobs", type=int, default=2, help="checks to run at a time")
    options = parser.parse_args(arguments)
    if unknown := sorted({*options.only, *options.again}.difference(targets)):
        sys.exit(f"no check is named {unknown[0]}; choose from {' '.join(targets)}")
    if changed := ", ".join(files_changed_since("HEAD")):
        sys.exit(f"the results belong to a commit, so commit these first: {changed}")
    return options


def main(
    arguments: Sequence[str] | None = None, checks: Sequence[Check] = CHECKS
) -> int:
    """Run the checks that have not passed, and return the exit status."""
    options = parse_arguments(arguments, [check.target for check in checks])
    release = ReleaseChecks(checks, is_full=options.full)
    selected = []
    for command, check in release.by_command.items():
        if check.target in options.again:
            release.forget(command)
        if check.target in options.only or not options.only:
            selected.append(command)

    # Checks that run side by side must not each install the tools or compile.
    preparation = "tools native-loads"
    if not all(map(release.current_pass, selected)):
        print(f"make {preparation}; the logs are in {LOGS}", flush=True)
        if not Checks(LOGS).run(preparation).has_passed:
            release.show_failure(preparation)
            return 1

    release.run_and_report(selected, options.jobs)
    print(f"\nThe results, with the commit on which each check ran (see {RESULTS}):")
    if not print_table(release):
        return 1
    print("All checks have passed. A release ends with make fixtures.")
    return 0


def prepare_environment(environment: MutableMapping[str, str]) -> None:
    """Set the variables with which all checks run."""
    # A check that the caller has narrowed must not count as passed.
    for name in list(environment):
        if any(fnmatch(name, pattern) for pattern in NARROWING_VARIABLES):
            del environment[name]
    # As in CI, a skipped test fails, but the native build is optimized.
    environment.update(CI="true", KVD_OPTIMIZE="2")


if __name__ == "__main__":
    prepare_environment(os.environ)
    run_program(main, "interrupted; the same command continues with the other checks")
