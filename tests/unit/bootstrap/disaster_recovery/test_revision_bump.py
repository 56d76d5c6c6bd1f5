"""A restore never lowers the v3 revision or v2 index, or lets a watch skip changes."""

from itertools import permutations

import attrs
import pytest

from kvd.bootstrap.disaster_recovery.forced_log import replay_membership
from kvd.config.values import AutoOrInteger
from kvd.errors import ConfigError
from kvd.server import service
from kvd.store.membership.feature_level import REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine
from tests.support.sizes import sized
from tests.unit.bootstrap.disaster_recovery.force_helpers import (
    RESTORED,
    back_up_member,
    bootstrapped_storage,
    forced,
)
from tests.unit.bootstrap.disaster_recovery.revision_bump_helpers import (
    document,
    post,
    write,
)
from tests.unit.replica.apply.conftest import NOW, SECOND
from tests.unit.server.harness import CONFIG, GET, PUT, MemberHarness


@pytest.fixture
def harness(monkeypatch):
    """A running member with one write, whose wall clock gains a second per start."""
    harness = MemberHarness()
    harness.time_ns = NOW
    monkeypatch.setattr(service.time, "time_ns", lambda: harness.time_ns)
    harness.start(attrs.evolve(CONFIG, snapshot_count=5))
    harness.run()
    write(harness)
    yield harness
    harness.stop()


def restart(harness, config):
    harness.stop()
    harness.time_ns += SECOND
    harness.start(config)
    harness.run()


def restore_and_check(harness, data_dir, **options):
    """Write, restore, and check what the clients of the old cluster see."""
    for _ in range(3):
        index, revision = write(harness)
    restart(harness, attrs.evolve(RESTORED, data_dir=data_dir, **options))
    watch = GET.replace(b"/a", b"/a?wait=true&waitIndex=%d" % (index + 1))
    assert b'"errorCode":401' in harness.fetch(watch)
    create = {"key": "YQ==", "start_revision": revision + 1}
    assert b"compact_revision" in post(harness, b"watch", create_request=create)
    assert b'"value":"1"' in harness.fetch(GET)
    assert b'"count":"1"' in post(harness, b"kv/range", key="YQ==")
    new_index, new_revision = write(harness)
    assert index < new_index < 2**31
    assert revision < new_revision < 2**31


def test_the_same_backup_can_be_restored_twice(harness):
    back_up_member(harness, "/first")
    back_up_member(harness, "/second")
    restore_and_check(harness, "/first")
    restore_and_check(harness, "/second")


@pytest.mark.parametrize(
    "order",
    list(permutations(["/morning", "/noon", "/data"]))[:: sized(1, small=5)],
    ids="".join,
)
def test_each_recovery_exceeds_the_last_one_whatever_the_age_of_its_data(
    harness, order
):
    for backup in ("/morning", "/noon"):
        back_up_member(harness, backup)
        harness.time_ns += 6 * 3600 * SECOND
        write(harness)
    for data_dir in order:
        restore_and_check(harness, data_dir)


def test_data_from_before_a_recovery_exceeds_the_recoveries_after_it(harness):
    back_up_member(harness, "/before")
    restore_and_check(harness, "/data")
    restart(harness, CONFIG)
    restore_and_check(harness, "/data")
    restore_and_check(harness, "/before")


def test_ceiling_follows_a_bump_that_went_beyond_it(harness):
    restart(harness, attrs.evolve(RESTORED, data_dir="/data", bump_revision=10**9))
    back_up_member(harness, "/older")
    harness.time_ns += 3600 * SECOND
    write(harness)
    back_up_member(harness, "/newer")
    restore_and_check(harness, "/older")
    restore_and_check(harness, "/newer")


def import_v2_key(harness, index):
    form = b"value=1&createdIndex=%d&modifiedIndex=%d" % (index, index)
    request = PUT.replace(b"keys/a", b"import/b").replace(b"value=1", form)
    harness.fetch(request.replace(b"Length: 7", b"Length: %d" % len(form)))


def import_v3_key(harness, revision):
    revisions = {"create_revision": revision, "mod_revision": revision}
    post(harness, b"kvd/import", kvs=[{"key": "Yg==", "version": 1, **revisions}])


@pytest.mark.parametrize("import_key", [import_v2_key, import_v3_key])
def test_ceiling_follows_an_import_that_went_beyond_it(harness, import_key):
    import_key(harness, 10**8)
    assert max(write(harness)) > 10**8
    back_up_member(harness, "/first")
    back_up_member(harness, "/second")
    # The earlier ceiling would pass the imported revision between the two recoveries.
    for data_dir in ("/first", "/second"):
        harness.time_ns += 2 * 3600 * SECOND
        restore_and_check(harness, data_dir)


def test_import_below_the_ceiling_does_not_move_it(harness):
    back_up_member(harness, "/before")
    import_v3_key(harness, 10**6)
    restore_and_check(harness, "/data")
    restore_and_check(harness, "/before")


@pytest.mark.parametrize("clock_step_seconds", [0, -3600])
def test_a_backup_of_a_restored_cluster_can_be_restored(harness, clock_step_seconds):
    restore_and_check(harness, "/data")
    back_up_member(harness)
    harness.time_ns += clock_step_seconds * SECOND
    restore_and_check(harness, "/backup")


def copy_directory(disk, source, target):
    for directory in ("/member", "/member/snap", "/member/wal"):
        disk.make_directory(target + directory)
        for name in set(disk.list(source + directory)) - {"snap", "wal"}:
            path = f"{directory}/{name}"
            file = disk.create(target + path)
            file.append(disk.read(source + path, 0, disk.size(source + path)))
            file.close()


def test_copied_data_directory_of_a_restored_member_can_be_restored_again(harness):
    """The copy also says that the last start was forced."""
    restore_and_check(harness, "/data")
    copy_directory(harness.disk, "/data", "/copy")
    restore_and_check(harness, "/copy")


def test_forced_start_is_not_repeated_on_a_copy_whose_cluster_has_grown(harness):
    restore_and_check(harness, "/data")
    learner = {"peerURLs": ["http://10.0.0.2:2380"], "isLearner": True}
    post(harness, b"cluster/member/add", **learner)
    copy_directory(harness.disk, "/data", "/copy")
    restart(harness, attrs.evolve(RESTORED, data_dir="/copy"))
    assert len(document(post(harness, b"cluster/member/list"))["members"]) == 2


def test_numeric_bump_revision_option_is_added_to_the_restored_revision(harness):
    _, revision = write(harness)
    restart(harness, attrs.evolve(RESTORED, data_dir="/data", bump_revision=1000))
    assert write(harness)[1] == revision + 1001


@pytest.mark.parametrize("is_left_set", [False, True])
def test_restart_after_a_restore_does_not_bump_the_revision_again(harness, is_left_set):
    restore_and_check(harness, "/data")
    _, revision = write(harness)
    restart(harness, attrs.evolve(CONFIG, force_new_cluster=is_left_set))
    assert write(harness)[1] == revision + 1


def test_restoring_data_of_an_older_release_enables_the_revision_bump_feature_first():
    machine = bootstrapped_storage().reopen()
    cluster = ClusterMachine()
    replay_membership(cluster, machine.recovered.entries)
    assert cluster.feature_level < REVISION_BUMP
    *entries, bump = forced(machine).entries
    cluster = ClusterMachine()
    replay_membership(cluster, entries)
    assert cluster.feature_level == REVISION_BUMP
    assert b"revision-bump" in bump.data


@pytest.mark.parametrize("time_ns", [60 * SECOND, 2**53 * 1000])
def test_restore_fails_without_writing_if_the_system_clock_is_clearly_wrong(time_ns):
    machine = bootstrapped_storage().reopen()
    before = machine.recovered.entries
    with pytest.raises(ConfigError, match="set the clock, or pass --bump-revision"):
        forced(machine, time_ns=time_ns)
    assert machine.reopen().recovered.entries == before
    forced(machine, time_ns=time_ns, bump_revision=1000)


def test_invalid_bump_revision_option_lists_the_valid_values():
    with pytest.raises(ValueError, match="from 0 to 9, or auto"):
        AutoOrInteger(0, 9).parse("-1")


@pytest.mark.parametrize("first_url", ["http://localhost:2380", "http://10.0.0.1:2380"])
def test_only_member_replaces_its_peer_url_only_if_that_is_the_default(
    harness, first_url
):
    back_up_member(harness)
    for url, is_first in ((first_url, True), ("http://10.0.0.2:2380", False)):
        options = {"initial_advertise_peer_urls": (url,), "force_new_cluster": is_first}
        restart(harness, attrs.evolve(RESTORED, **options))
    (member,) = document(post(harness, b"cluster/member/list"))["members"]
    assert member["peerURLs"] == [url if "localhost" in first_url else first_url]
