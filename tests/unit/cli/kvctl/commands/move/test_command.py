"""The flags of ``kvctl move``."""

import pytest

from kvd.cli.kvctl.commands.move.command import check_reachable
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import make_clients
from kvd.testing import InMemoryMember
from tests.unit.cli.kvctl.conftest import run_kvctl


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("move", "move: --from is required: give the source's"),
        ("move --from http://m1", "move: --to is required: give the target's"),
        (
            "move --from m1:x --to m2",
            "invalid source options: invalid endpoint 'm1:x'",
        ),
        ("move away", "Error: Got unexpected extra argument"),
        ("move --from m1 --to m2 --only 4", "Error: Invalid value for '--only'"),
        (
            "move --from m1 --v2-to-v3 /a",
            "move: --v2-to-v3 works within the cluster",
        ),
        ("move --to m1 --v2-to-v3 /a", "move: --v2-to-v3 works within the cluster"),
        ("move --from m1 --from-cert c", "needs both --cert and --key"),
    ],
)
def test_invalid_move_flags_are_rejected(line, message):
    result = run_kvctl(*line.split())
    assert result.status == (128 if message.startswith("Error:") else 1)
    assert message in result.err


def test_migration_clients_connect_only_to_the_given_urls():
    """An advertised URL such as localhost could reach the other cluster."""
    with InMemoryMember() as member:
        given = "http://10.0.0.1:2379"
        assert member.url != given
        side = make_clients(member.reactor, print, "target", [given], TlsFiles(), None)
        for client in (side.v2, side.v3):
            member.result_of(client.get("/a") if client is side.v3 else client.ls())
            assert client.endpoints == (given,)
            member.result_of(client.close())


def test_move_fails_within_seconds_if_a_cluster_is_unreachable(clusters):
    target = clusters.target
    target.member.stop()
    reaching = clusters.start(check_reachable("to", target.side))
    before = target.member.seconds
    clusters.until(lambda: target.member.seconds > before + 1)
    target.member.start()
    clusters.finish(reaching)
    target.member.stop()
    with pytest.raises(CommandError, match=f"^move: --to: {target.member.url}: "):
        clusters.finish(clusters.start(check_reachable("to", target.side)))
    assert not clusters.messages
