"""The findings about authentication."""

import pytest

from kvd.health.quorum import check_quorum
from tests.unit.cli.kvctl.observations import healthy_observation


def levels_of(topic, metrics):
    members = [healthy_observation(name, metrics=metrics) for name in ("a", "b", "c")]
    return [item.level.value for item in check_quorum(members) if item.about == topic]


@pytest.mark.parametrize(
    ("v2", "v3", "levels"), [(0, 0, []), (0, 1, []), (1, 1, []), (1, 0, ["warning"])]
)
def test_v3_api_without_its_own_users_is_reported_once(v2, v3, levels):
    metrics = {"kvd_authentication{api=v2}": v2, "kvd_authentication{api=v3}": v3}
    assert levels_of("users", metrics) == levels


@pytest.mark.parametrize(
    ("read", "write", "levels"),
    [(0, 0, []), (1, 0, ["warning"]), (0, 1, ["problem"]), (1, 1, ["problem"])],
)
def test_guest_role_with_every_key_is_reported_once(read, write, levels):
    metrics = {
        "kvd_guest_has_all_keys{access=read}": read,
        "kvd_guest_has_all_keys{access=write}": write,
    }
    assert levels_of("guest", metrics) == levels
