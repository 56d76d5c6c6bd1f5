"""``kvctl check``: runs all checks that are possible from here."""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl.check import certificates, configuration
from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.cluster_access import are_endpoints_given, files_of
from kvd.cli.kvctl.errors import ClusterError, Failed
from kvd.cli.kvctl.jobs import Jobs
from kvd.cli.kvctl.member_survey import FoundCluster, MemberSurvey, NoMemberList
from kvd.cli.kvctl.tree import printable
from kvd.frontend.checks import clocks, disk, expiry, names, quorum
from kvd.frontend.checks.findings import Finding, Level, problem

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context
    from kvd.cli.kvctl.tls import Files

GLIMPSES: Final = 5
# This pause spreads the glimpses over all parts of a second.
GLIMPSE_PAUSE_SECONDS: Final = 0.21
MOUNTS: Final = "/proc/self/mounts"


def run(context: Context) -> int:
    """
    Run the checks: 0, or 1 if there is a problem.

    A configuration file is looked at by itself unless endpoints are given, so that it
    can be checked before a start, when no member answers.
    """
    findings = list(_of_this_machine(context))
    if are_endpoints_given(context) or not context.text("config"):
        findings += _of_the_cluster(context, Jobs(context))
    if context.output == "json":
        context.say(as_json(findings))
    else:
        context.say(*as_text(findings))
    return exit_status(findings)


def _of_the_cluster(context: Context, jobs: Jobs) -> Iterator[Finding]:
    files = files_of(context)
    yield from certificates.check_files(files, now=datetime.now(UTC))
    try:
        cluster = context.connect(sync=False)
    except Failed as failure:
        yield problem("flags", failure.text, failure.hint or "correct the flags first")
        return
    survey = MemberSurvey(cluster, jobs)
    try:
        found = survey.with_learners(survey.find())
    except NoMemberList as error:
        for url, trouble in error.troubles.items():
            silent = "exceeded header timeout" in trouble
            hint = _NO_MAJORITY if silent else _NOBODY
            yield problem("quorum", f"{url} is not responding: {trouble}", hint)
        yield from _shown(cluster.endpoints, files, jobs)
        return
    seen = survey.observe(found)
    yield from quorum.check_quorum(seen)
    yield from disk.check_members_disks(seen)
    yield from clocks.check_clocks(_date_samples(found, cluster, jobs))
    hosts = names.hosts_of(found.members)
    resolved = {host: jobs.begin(_addresses, host) for host in hosts}
    yield from names.check_names(found.members, lambda host: resolved[host]())
    advertised = [url for each in found.members for url in each.client_urls]
    yield from _shown([*cluster.endpoints, *advertised], files, jobs)
    yield from expiry.check_reported(seen)


_NOBODY: Final = (
    "check that a member is running there, and that --endpoints and the TLS flags "
    "are correct"
)

_NO_MAJORITY: Final = (
    "the endpoint accepted the connection but did not respond. A member that starts "
    "without a quorum does not serve clients, so start the other members. Only if "
    "their data is permanently lost, restart the most up-to-date member on its own "
    "data directory with --force-new-cluster (docs/recovery.rst, Majority failure)"
)


def _of_this_machine(context: Context) -> Iterator[Finding]:
    folder, config = context.text("data-dir"), None
    if path := context.text("config"):
        config = yield from configuration.check_configuration(
            path, read_file=_read_file, exists=os.path.exists
        )
    if folder:
        try:
            yield disk.judge_probe(folder, disk.probe(folder, time.perf_counter))
        except OSError as error:
            yield disk.problem(
                f"cannot write to {folder}: {error.strerror or error}",
                "pass a member's data directory, and run kvctl as the user that owns "
                "it",
            )
    elif config is not None:
        folder = config.data_dir
    if folder:
        yield from _folder(folder)


def _folder(folder: str) -> Iterator[Finding]:
    """
    Check the disk under a folder; one that does not exist yet is judged by where it
    would be.
    """
    real = os.path.realpath(folder)
    while not os.path.isdir(real) and real != os.path.dirname(real):
        real = os.path.dirname(real)
    try:
        with open(MOUNTS, encoding="utf-8", errors="surrogateescape") as file:
            mounts = file.read()
    except OSError:
        mounts = ""
    space = os.statvfs(real)
    yield from disk.check_folder(real, mounts, space.f_bavail * space.f_frsize)


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(configuration.FILE_BYTES_MAX + 1)


def _date_samples(
    found: FoundCluster, cluster: Cluster, jobs: Jobs
) -> dict[str, list[clocks.DateSample]]:
    """
    Take several ``Date`` samples of each member that answers, spread over a second.
    """

    def samples(endpoint: str) -> list[clocks.DateSample]:
        taken = []
        for turn in range(GLIMPSES):
            time.sleep(GLIMPSE_PAUSE_SECONDS if turn else 0)
            asked = time.time()
            with suppress(ClusterError):
                answer = cluster.ask_endpoint(endpoint, "/version")
                if date := clocks.date_of(answer.headers):
                    taken.append(clocks.DateSample(asked, time.time(), date))
        return taken

    names = {each.member_id: each.shown for each in found.members}
    seen = jobs.map(samples, found.endpoints.values())
    members = (names.get(member_id, member_id) for member_id in found.endpoints)
    return dict(zip(members, seen, strict=True))


def _shown(given: Iterable[str], files: Files, jobs: Jobs) -> Iterator[Finding]:
    urls = certificates.secure_urls(given)
    shown = jobs.map(lambda url: certificates.handshake(url, files), urls)
    now = datetime.now(UTC)
    return certificates.check_presented(dict(zip(urls, shown, strict=True)), now=now)


def _addresses(host: str) -> list[str]:
    """:raises OSError: it cannot be looked up."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError:
        raise OSError(0, "not a valid host name") from None
    return sorted({str(each[4][0]) for each in found})


def exit_status(findings: Iterable[Finding]) -> int:
    """
    The exit status: 1 if there is a problem, else 0; warnings alone do not fail a
    check.
    """
    return int(any(each.level is Level.PROBLEM for each in findings))


def as_text(findings: Sequence[Finding]) -> list[str]:
    """
    The findings as lines of text; the advice stands under each finding, harmless for a
    terminal.
    """
    wide = max((len(each.about) for each in findings), default=0)
    lines: list[str] = []
    for each in findings:
        lines.append(
            f"{each.level.value:<8} {each.about:<{wide}}  {printable(each.seen)}"
        )
        if each.advice:
            lines.append(f"{'':<8} {'':<{wide}}  -> {printable(each.advice)}")
    levels = [each.level for each in findings]
    counts = []
    for level in Level:
        count = levels.count(level)
        suffix = "" if count == 1 or level is Level.OK else "s"
        counts.append(f"{count} {level.value}{suffix}")
    return [*lines, ", ".join(counts)]


def as_json(findings: Sequence[Finding]) -> str:
    """The findings as one line of JSON."""
    documents = [
        {
            "level": finding.level.value,
            "check": finding.about,
            "message": finding.seen,
            "advice": finding.advice,
            # Deprecated names of "check" and "message".
            "about": finding.about,
            "seen": finding.seen,
        }
        for finding in findings
    ]
    return json.dumps(documents, separators=(",", ":"))
