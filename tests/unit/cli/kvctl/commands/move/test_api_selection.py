"""Tests which APIs ``kvctl move`` migrates if a cluster does not serve one."""

import pytest
from twisted.internet.defer import fail

from kvd.cli.kvctl.commands.move.selection import select_stores
from kvd.cli.kvctl.errors import CommandError
from kvd.client import RequestRejected
from tests.unit.cli.kvctl.fake_transport import make_context


class DisabledV2:
    """A v2 client whose server does not serve that API."""

    def get(self, *_args, **_options):
        return fail(RequestRejected(404, "404 page not found"))


class DisabledGateway:
    """A v3 client whose server does not serve the JSON gateway."""

    def __init__(self, client):
        self.clock, self.retries = client.clock, client.retries

    def range(self, *_args, **_options):
        return fail(RequestRejected(404, "404 page not found"))


def selected_apis(clusters, without_v2, flags=""):
    for name in without_v2.split():
        getattr(clusters, name).side.v2 = DisabledV2()
    sides = clusters.source.side, clusters.target.side
    selecting = select_stores(make_context(f"move {flags}"), *sides, None)
    return sorted(clusters.finish(clusters.start(selecting)))


def test_move_command_migrates_v2_and_v3_keys_by_default(clusters):
    assert (selected_apis(clusters, ""), clusters.messages) == (["2", "3"], [])


@pytest.mark.parametrize("without_v2", ["source", "target", "source target"])
def test_move_skips_the_v2_api_if_it_is_disabled_and_no_keys_would_be_lost(
    clusters, without_v2
):
    assert selected_apis(clusters, without_v2) == ["3"]
    assert "does not serve the v2 API" in clusters.messages[0]


@pytest.mark.parametrize(
    ("name", "flags"),
    [
        ("source", ""),
        ("target", ""),
        ("source", "--only 3"),
        ("target", "--v2-to-v3 /"),
    ],
)
def test_move_names_the_gateway_if_the_v3_api_is_missing(clusters, name, flags):
    side = getattr(clusters, name).side
    side.v3 = DisabledGateway(side.v3)
    with pytest.raises(CommandError, match=f"the {name} .* JSON gateway") as raised:
        selected_apis(clusters, "", flags)
    assert "enable-grpc-gateway" in raised.value.hint
    assert ("only if no v3 key is needed" in raised.value.hint) is not bool(flags)


def test_skipped_v2_api_of_the_source_is_not_taken_for_an_empty_one(clusters):
    selected_apis(clusters, "source")
    assert "if it still has v2 keys, set enable-v2" in clusters.messages[0]


def test_move_fails_if_the_source_has_v2_keys_but_the_target_has_v2_disabled(clusters):
    clusters.source.result_of(clusters.source.v2.set("/a", "1"))
    with pytest.raises(CommandError, match="target does not serve the v2 API"):
        selected_apis(clusters, "target")


@pytest.mark.parametrize("flags", ["--hidden _a", "--only 2"])
def test_move_does_not_skip_v2_keys_if_the_user_explicitly_requested_them(
    clusters, flags
):
    with pytest.raises(CommandError, match="source does not serve the v2 API"):
        selected_apis(clusters, "source", flags)
