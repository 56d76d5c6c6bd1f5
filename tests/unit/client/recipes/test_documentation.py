"""Runs the code fragments of ``docs/python`` that use a recipe's class."""

import ast
import json
import re
import textwrap
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Literal

import pytest
from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.web.client import Agent
from twisted.web.pages import notFound
from twisted.web.server import Site

from kvd.client import recipes
from tests.unit.client.recipes.wire import cancel

PAGES = sorted((Path(__file__).parents[4] / "docs/python").glob("*.rst"))
FRAGMENTS = [
    fragment
    for page in PAGES
    for fragment in re.findall(r"::\n\n((?:    .*\n|\n)+)", page.read_text())
    if set(re.findall(r"(\w+)\(", fragment)) & set(recipes.__all__)
]


def test_fragments_are_found():
    assert FRAGMENTS


@pytest.mark.parametrize("fragment", FRAGMENTS, ids=range(len(FRAGMENTS)))
def test_documented_fragment_runs(member, run, client, fragment):
    registry = recipes.ServiceRegistry(client)
    port = member.reactor.listenTCP(0, Site(notFound(), reactor=member.reactor))
    run(registry.register("web", "web-0", f"127.0.0.1:{port.getHost().port}"))
    names = {
        **vars(recipes),
        **dict.fromkeys(["check", "changed"], lambda *_: None),
        "client": client,
        "registry": registry,
        "json": json,
        "dataclass": dataclass,
        "Literal": Literal,
        "HTTPClient": lambda agent: SimpleNamespace(
            get=lambda url: HTTPClient(agent).get(url, reactor=member.reactor)
        ),
        "Agent": lambda _: Agent(member.reactor),
        "reactor": SimpleNamespace(addSystemEventTrigger=lambda *_: None),
    }
    source = textwrap.dedent(fragment)
    code = compile(source, "<manual>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if (coroutine := eval(code, names)) is not None:
        run(coroutine)


def test_documented_route_keeps_its_lock_when_it_is_canceled(member, client, store):
    (fragment,) = [it for it in FRAGMENTS if "def sell_route" in it]
    thread = Deferred()
    names = {
        "Deferred": Deferred,
        "Lock": recipes.Lock,
        "client": client,
        "deferToThread": lambda _: thread,
        "update_stock": None,
    }
    exec(textwrap.dedent(fragment), names)
    response = names["sell_route"](None)
    member.settle()
    cancel(response)
    member.settle()
    assert store.values("/locks/stock/")
    thread.callback("sold")
    member.settle()
    assert not store.values("/locks/stock/")
