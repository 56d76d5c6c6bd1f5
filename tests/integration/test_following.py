"""
Checks the registry, topic and configuration recipes under fault injection.

Every subscriber must converge on the correct state, and never see a wrong one. Set
``KVD_CONTENTION_SEED`` to repeat a run, and ``KVD_CONTENTION_SECONDS`` to lengthen it.
"""

from __future__ import annotations

import json

import pytest

from tests.integration.conftest import SUBJECT
from tests.integration.contention.following import KEPT, SHORT
from tests.integration.contention.following_judges import (
    all_heard,
    config_reached,
    converged,
    judge_config,
    judge_durable,
    judge_lists,
    judge_messages,
    judge_nothing_missed,
    last_config,
    living,
)
from tests.integration.contention.roles import TTL
from tests.integration.contention.storm import FAULTS, Storm
from tests.integration.test_contention import AGAIN, HERE, SECONDS, SEED, everybody
from tests.servers import Implementation, cluster, kill_all, start_all

pytestmark = pytest.mark.slow

ROLES = (
    *("serve", "succeed", "look", "look_by_name"),
    *("say", "hear", "hear_late", "consume"),
    *("configure", "obey"),
)
WORKERS = 3
NAMES = {f"w{number}" for number in range(WORKERS)}
HISTORY = 50
"""
Size of the members' event history, small enough that a frozen worker loses events.
"""


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    # etcd always keeps a thousand events.
    options = {"event-history": HISTORY} if SUBJECT is Implementation.KVD else {}
    servers = cluster(SUBJECT, tmp_path_factory.mktemp("members"), 3, **options)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


def enough(record):
    """Return whether enough work was done to expose a violation."""
    return (
        everybody(record, "found", "list", "said", "heard", "finished", "config")
        and record.count("said", of=KEPT) >= 100
        and record.count("heard") >= 300
        and record.count("finished") >= 50
        and record.count("set") >= 50
        # With kvd's short history, paused subscribers must have missed messages.
        and (SUBJECT is Implementation.ETCD or record.count("missed") > 0)
    )


def at_rest(record):
    return (
        everybody(record, "said all", "configured")
        and converged(record, "each")
        and converged(record, "one")
        and all_heard(record, KEPT, NAMES)
        and all_heard(record, SHORT, set())
        and config_reached(record)
    )


def configuration(members, root):
    """The configuration at the end."""
    _, _, body = members[0].ask(f"/v2/keys{root}/config?recursive=true&quorum=true")
    found, waiting = {}, [json.loads(body)["node"]]
    while waiting:
        node = waiting.pop()
        waiting += node.get("nodes", ())
        if not node.get("dir"):
            found[node["key"].removeprefix(f"{root}/config/")] = node["value"]
    return found


class Judgement:
    """
    Runs the recipes under fault injection, and collects each checker's violations.
    """

    def __init__(self, members, folder):
        root = "/storm"
        self.storm = Storm(
            members,
            folder / "notes",
            seed=SEED,
            root=root,
            roles=[f"{HERE}.following:{each}" for each in ROLES],
            workers=WORKERS,
            seconds=SECONDS / 2,  # or until every kind of fault has occurred
        )
        self.record = record = self.storm.run(enough, at_rest)
        self.tree = configuration(members, root)
        self.problems = {
            "each": judge_lists(record, "each", TTL),
            "one": judge_lists(record, "one", TTL),
            "kept": judge_messages(record, KEPT),
            "short": judge_messages(record, SHORT),
            "nothing missed": judge_nothing_missed(record, KEPT),
            "durable": [
                problem
                for name in NAMES
                for problem in judge_durable(record, KEPT, name)
            ],
            "config": judge_config(record),
        }


JUDGES = ("each", "one", "kept", "short", "nothing missed", "durable", "config")


@pytest.fixture(scope="module")
def stormy(members, tmp_path_factory):
    """The checked result of one fault-injection run."""
    print(AGAIN)
    folder = tmp_path_factory.mktemp("storm")
    judgement = Judgement(members, folder)
    assert set(FAULTS) <= set(judgement.storm.faults), f"no storm; {AGAIN}"
    return judgement


@pytest.mark.parametrize("judge", JUDGES)
def test_subscribers_see_correct_state_under_faults(stormy, judge):
    """The checkers cover instance lists, topic messages and configuration values."""
    problems = stormy.problems[judge]
    assert not problems, "\n".join([*problems[:10], AGAIN])


def test_all_processes_have_the_final_configuration_after_faults(stormy):
    for who in living(stormy.record):
        assert last_config(stormy.record, who) == stormy.tree, AGAIN
