"""
A short deterministic search, and the cases that longer searches have found.

The fuzzer runs in a subprocess, because it forks and plants bugs.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzzer.cases import CROWD_ACTIONS, CROWD_APIS, request_step
from tests.fuzzer.planted import BUGS

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
FOUND = Path(__file__).with_name("found")


def fuzz(*arguments: object) -> subprocess.CompletedProcess:
    return subprocess.run(
        [sys.executable, "-m", "tests.fuzzer", "--counted", *map(str, arguments)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_short_fuzzing_run_finds_no_client_behavior_that_harms_the_server(tmp_path):
    result = fuzz("--seed", 1, "--cases", 15, "--output", tmp_path)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "15 cases" in result.stdout


@pytest.mark.exhaustive
def test_attacks_that_the_fuzzer_found_earlier_no_longer_harm_the_server():
    result = fuzz("--replay", *sorted(FOUND.glob("*.json")))
    assert result.returncode == 0, result.stdout + result.stderr


def text(prefix, size=0):
    return {"prefix": prefix, "size": size, "unique": False}


def calls(method, message, count, **genes):
    genes |= {"api": "grpc", "method": f"/etcdserverpb.{method}", "count": count}
    return request_step("v3", message=message, **genes)


def save_steps(path: Path, steps: list[dict]) -> Path:
    case = {"connections": 1, "addresses": 1, "patience": 4, "steps": steps}
    path.write_text(json.dumps(case))
    return path


@pytest.mark.exhaustive
def test_fuzzer_detects_each_deliberately_injected_bug(tmp_path):
    """``make fuzz-planted`` checks that the search finds such cases by itself."""
    read = [["request_range", 1, [["key", 1, text("a")]]]]
    ranges = [["success", 128, read], ["failure", 128, read]]
    prepared = calls("KV/Txn", ranges, 1400, until="body")
    complete = {"do": "continue", "every": 1, "reverse": False, "until": "end"}
    padded = [["create_request", 1, [["key", 1, text("a")]]], [99, 1, text("", 10**6)]]
    large = [["key", 1, text("c")], ["range_end", 1, text("d")], ["limit", 1, 1]]
    opened = calls("KV/Range", large, 1500, until="headers")
    cases = {
        "iteration": [prepared, prepared | complete],
        "unaccounted": [calls("Watch/Watch", padded, 45)],
        "retained": [opened, opened | complete],
    }
    paths = [save_steps(tmp_path / limit, steps) for limit, steps in cases.items()]
    bugs = "free-end-stream", "watcher-keeps-request", "limit-only-at-headers"
    planted = [f"--plant={bug}" for bug in bugs]
    result = fuzz(*planted, "--replay", *paths)
    for limit in cases:
        assert re.search(f"(?m)^{limit}: .*{limit}", result.stdout), result.stdout


@pytest.mark.exhaustive
def test_leak_is_not_excused_by_the_data_that_a_case_stores(tmp_path):
    puts = calls("KV/Put", [["key", 1, text("e")], ["value", 1, text("", 10_000)]], 200)
    result = fuzz(
        "--plant=put-leaks", "--replay", save_steps(tmp_path / "puts", [puts])
    )
    assert "puts: leaked\n" in result.stdout, result.stdout + result.stderr


@pytest.mark.exhaustive
def test_stored_data_does_not_count_as_leaked(tmp_path):
    """Two bytes of a deep v2 path create a whole directory."""
    unique = text("e") | {"unique": True}
    v2 = {"api": "v2", "verb": "PUT", "path": "", "query": {}, "filler": "x"}
    cases = {
        "deep": request_step("v2", key=unique, depth=400, value=1, count=200, **v2),
        "history": request_step("v2", key=text("e"), value=10**6, count=25, **v2),
        "v3": calls("KV/Put", [["key", 1, unique], ["value", 1, text("", 10**6)]], 25),
    }
    result = fuzz("--replay", *(save_steps(tmp_path / it, [cases[it]]) for it in cases))
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.exhaustive
def test_history_that_is_compacted_during_a_case_does_not_count_as_retained(tmp_path):
    """Each put stores a copy of a 1 MiB value, which counts against the quota."""
    copies = calls("KV/Put", [["key", 1, text("d")], ["ignore_value", 1, 1]], 80)
    compact = calls("KV/Compact", [["revision", 1, 130]], 1)
    result = fuzz("--replay", save_steps(tmp_path / "history", [copies, compact]))
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.exhaustive
def test_keys_that_expire_during_a_case_do_not_count_as_retained(tmp_path):
    key = text("e", 1 << 15) | {"unique": True}
    v2 = {"api": "v2", "verb": "POST", "path": "", "query": {"ttl": 3}, "filler": "x"}
    posts = request_step("v2", key=key, value=1, count=1500, **v2)
    wait = {"do": "wait", "seconds": 10}
    result = fuzz("--replay", save_steps(tmp_path / "expiry", [posts, wait]))
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.exhaustive
def test_overwritten_values_count_only_once_their_responses_have_stalled(tmp_path):
    v2 = {"api": "v2", "verb": "PUT", "path": "", "query": {}, "filler": "x"}
    puts = request_step("v2", key=text("e"), value=10**6, count=6, http2=True, **v2)
    pause = puts | {"do": "read", "reads": True, "grants": False}
    wait = {"do": "wait", "seconds": 7}
    path = save_steps(tmp_path / "unread", [pause, *[puts] * 10, wait])
    result = fuzz("--replay", path)
    assert result.returncode == 0, result.stdout + result.stderr
    result = fuzz("--plant=stalled-values-uncharged", "--replay", path)
    assert re.search("^unread: .*unaccounted", result.stdout), result.stdout


def save_crowd(path: Path, **genes) -> Path:
    crowd = {"api": "grpc", "http2": False, "action": "watch", "size": 1 << 20}
    crowd |= {"addresses": 256, "streams": 1, "paused": 0, "slow": False}
    case = {"connections": 1, "addresses": 1, "steps": [], "crowd": crowd | genes}
    path.write_text(json.dumps(case))
    return path


def test_well_behaved_clients_of_every_kind_are_served(tmp_path):
    """All crowds but the lists together transfer more than the memory budget."""
    paths = [
        save_crowd(
            tmp_path / f"{api}-{action}",
            api=api,
            action=action,
            connections=2 if action == "list" else 20,
            slow=action != "put",
        )
        for api in CROWD_APIS
        for action in CROWD_ACTIONS
    ]
    paths += [
        save_crowd(tmp_path / api, api=api, http2=True, connections=2, paused=12)
        for api in ("grpc", "gateway", "v2")
    ]
    backlog = {"api": "v2", "http2": True, "action": "put", "addresses": 1}
    paths.append(save_crowd(tmp_path / "backlog", connections=24, paused=2, **backlog))
    result = fuzz("--replay", *paths)
    assert result.returncode == 0, result.stdout + result.stderr


def test_reading_watchers_are_not_shed_for_a_burst_of_events(tmp_path):
    """Without backpressure, each burst exceeds the memory budget."""
    crowds = {
        "grpc": {"streams": 400, "paused": 5},
        "batch": {"streams": 350, "size": 2000, "puts": 12, "addresses": 1},
        "gateway": {"api": "gateway", "streams": 250},
        "v2": {"api": "v2", "streams": 400},
    }
    common = {"http2": True, "connections": 3, "size": 15_000}
    paths = [save_crowd(tmp_path / name, **common | crowds[name]) for name in crowds]
    result = fuzz("--replay", *paths)
    assert result.returncode == 0, result.stdout + result.stderr


def test_fuzzer_detects_injected_bugs_that_harm_well_behaved_clients(tmp_path):
    paths = {
        "failed": save_crowd(tmp_path / "failed", connections=20, slow=True),
        "unfinished": save_crowd(tmp_path / "unfinished", connections=1, paused=12),
    }
    planted = [f"--plant={bug}" for bug in BUGS if BUGS[bug][1] in paths]
    result = fuzz(*planted, "--replay", *paths.values())
    for limit in paths:
        assert f"{limit}: {limit}\n" in result.stdout, result.stdout


BUSY_MEMBER = """
import sys, time
from tests.fuzzer import runner

class Member:
    def iterate(self):
        until = time.thread_time() + float(sys.argv[1])
        while time.thread_time() < until:
            pass

def iterate_often(member, _case):
    for _ in range(100):
        member.iterate()
    return runner.Outcome()

runner._HUNG_SECONDS = 0.5
runner.measure_here = iterate_often
print(runner.measure(Member(), {}).error)
"""


def test_only_a_reactor_iteration_that_does_not_end_counts_as_a_hang():
    def error(iteration_seconds):
        command = [sys.executable, "-c", BUSY_MEMBER, iteration_seconds]
        return subprocess.check_output(command, cwd=ROOT, text=True).strip()

    assert error("0.01") == ""
    assert "hung" in error("inf")
