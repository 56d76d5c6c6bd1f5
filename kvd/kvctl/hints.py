"""Hints that follow an error at a terminal: possible causes, and where to look next."""

from __future__ import annotations

import difflib
import shlex
from collections.abc import Iterable, Sequence
from typing import Final

from kvd.kvctl.command import Command
from kvd.kvctl.errors import EndpointFailed
from kvd.kvctl.table import program_of

DEFAULTS: Final = frozenset({"http://127.0.0.1:2379", "http://127.0.0.1:4001"})
_ONLY_ETCDCTL: Final = (
    "alarm auth compaction defrag elect endpoint lock make-mirror migrate move-leader role "
    "snapshot txn user"
)
_NAMES_IN_V3: Final = {"set": "put", "rm": "del"}
# Words of a failure, in small letters, and what they may mean.
_MEANINGS: Final = """
connection refused         nothing is listening there: check that a member is running and that this is its client port
not known                  the host name does not resolve: check its spelling
exceeded header timeout    no response: the member may be overloaded, paused or down; --timeout waits longer
context deadline exceeded  raise --total-timeout to allow more time
issuer certificate         pass the CA that issued the server's certificate with --ca-file
self-signed certificate    pass the CA that issued the server's certificate with --ca-file
certificate required       the server requires a client certificate: use --cert-file and --key-file
bad certificate            the server rejected the client certificate in --cert-file
alert internal error       the certificate in --cert-file may be revoked: see the member's log
certificate has expired    run kvctl check to see which certificate expired, and when
wrong version number       the server does not use TLS: use http:// instead of https://
not an http response       the server may use TLS: use https:// instead of http://
address mismatch           the server's certificate is for a different host name: connect with that name
hostname mismatch          the server's certificate is for a different host name: connect with that name
has no leader              the cluster has no leader or no quorum: run kvctl check for details
"""


def of_failures(failures: Sequence[EndpointFailed]) -> str:
    """The endpoints that were tried, each one's failure, and what that may mean."""
    lines = ["kvctl tried these endpoints:"]
    meanings: dict[str, None] = {}  # each once
    for each in failures:
        words = str(each).removeprefix("client: ")
        lines.append(f"  {each.endpoint}: {words}")
        for row in _MEANINGS.strip().splitlines():
            sign, _, meaning = row.partition("  ")
            if sign in words.lower():
                meanings[f"  {meaning.strip()}"] = None
    lines += meanings
    if failures and {each.endpoint for each in failures} <= DEFAULTS:
        lines.append(
            "  these are the default endpoints; set others with --endpoints or "
            "KVCTL_ENDPOINTS"
        )
    return "\n".join(lines)


def of_word(word: str, known: Iterable[str]) -> str:
    """The command that is most like the typed word; empty if there is none."""
    near = difflib.get_close_matches(word, list(known), n=1, cutoff=0.6)
    return f"did you mean {near[0]}?" if near else ""


def of_other_api(program: Command, words: Sequence[str]) -> str:
    """
    The command line for an unknown command that another API has; empty if none has it.

    :param program: the program with the commands of the chosen API.
    :param words: the words that were typed, from the command's name on.
    """
    word = words[0]
    if word in _ONLY_ETCDCTL.split():
        return (
            f"kvctl does not implement the v3 command {word}; use: ETCDCTL_API=3 "
            f"etcdctl {word}"
        )
    other = "3" if program is program_of("2") else "2"
    if not any(each.named(word) for each in program_of(other).subcommands):
        return ""
    said = f"{word} is a v{other} command; "
    if name := _NAMES_IN_V3.get(word):
        said, words, other = (
            f"{said}its v3 equivalent is {name}; ",
            [name, *words[1:]],
            "3",
        )
    return f"{said}use: kvctl --api {other} {shlex.join(words)}"
