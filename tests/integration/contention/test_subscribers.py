"""
Checks the registry, topic and configuration recipes under fault injection.

Every subscriber must converge on the correct state, and never see a wrong one. Set
``TEST_CONTENTION_SEED`` to repeat a run, and ``TEST_CONTENTION_SECONDS`` to extend it.
"""

import pytest

from tests.integration.conftest import SUBJECT
from tests.integration.contention.fault_injection import FAULTS, FaultInjectionRun
from tests.integration.contention.history_recorder import read_values
from tests.integration.contention.roles import TTL
from tests.integration.contention.settings import (
    HERE,
    REPRODUCE,
    SECONDS,
    SEED,
    all_logged,
)
from tests.integration.contention.subscriber_checkers import (
    all_caught_up,
    check_config,
    check_durable_subscription,
    check_instance_lists,
    check_messages,
    check_no_gaps,
    config_reached,
    converged,
    last_config,
    surviving_processes,
)
from tests.integration.contention.subscriber_roles import KEPT, SHORT
from tests.support.servers import cluster, kill_all, start_all

pytestmark = pytest.mark.slow

ROLES = (
    *(
        "register_instance",
        "register_replacement",
        "watch_instances",
        "watch_named_instances",
    ),
    *("publish_messages", "subscribe_new", "subscribe_lagging", "consume"),
    *("configure", "watch_config", "compact"),
)
WORKERS = 3
NAMES = {f"w{number}" for number in range(WORKERS)}


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    options = {"enable-grpc-gateway": True}
    servers = cluster(SUBJECT, tmp_path_factory.mktemp("members"), 3, **options)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


def has_enough_activity(record):
    """Return whether enough work was done to expose a violation."""
    return (
        all_logged(record, "found", "list", "said", "heard", "finished", "config")
        and record.count("said", of=KEPT) >= 100
        and record.count("heard") >= 300
        and record.count("finished") >= 50
        and record.count("set") >= 50
        and record.count("missed", of=SHORT) > 0
    )


def at_rest(record):
    return (
        all_logged(record, "said all", "configured")
        and converged(record, "each")
        and converged(record, "one")
        and all_caught_up(record, KEPT, NAMES)
        and all_caught_up(record, SHORT, set())
        and config_reached(record)
    )


class CheckedRun:
    """
    Runs the recipes under fault injection, and collects each checker's violations.
    """

    def __init__(self, members, directory):
        root = "/storm"
        self.storm = FaultInjectionRun(
            members,
            directory / "notes",
            seed=SEED,
            root=root,
            roles=[f"{HERE}.subscriber_roles:{role}" for role in ROLES],
            workers=WORKERS,
            seconds=SECONDS / 2,  # or until every kind of fault has occurred
        )
        self.record = record = self.storm.run(has_enough_activity, at_rest)
        self.tree = read_values(members, f"{root}/config/")
        self.problems = {
            "each": check_instance_lists(record, "each", TTL),
            "one": check_instance_lists(record, "one", TTL),
            "kept": check_messages(record, KEPT),
            "short": check_messages(record, SHORT),
            "nothing missed": check_no_gaps(record, KEPT),
            "durable": [
                problem
                for name in NAMES
                for problem in check_durable_subscription(record, KEPT, name)
            ],
            "config": check_config(record),
        }


CHECKERS = ("each", "one", "kept", "short", "nothing missed", "durable", "config")


@pytest.fixture(scope="module")
def checked_run(members, tmp_path_factory):
    """The checked result of one fault-injection run."""
    print(REPRODUCE)
    directory = tmp_path_factory.mktemp("storm")
    checked = CheckedRun(members, directory)
    assert set(FAULTS) <= set(checked.storm.faults), f"no storm; {REPRODUCE}"
    return checked


@pytest.mark.parametrize("checker", CHECKERS)
def test_subscribers_see_correct_state_under_faults(checked_run, checker):
    """The checkers cover instance lists, topic messages and configuration values."""
    problems = checked_run.problems[checker]
    assert not problems, "\n".join([*problems[:10], REPRODUCE])


def test_all_processes_have_the_final_configuration_after_faults(checked_run):
    for who in surviving_processes(checked_run.record):
        assert last_config(checked_run.record, who) == checked_run.tree, REPRODUCE
