"""The commands that make a full store writable again: ``compaction`` and ``alarm``."""

from kvd.cli.kvctl.apis.gateway import Message, connect_gateway
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands.v3.keys import print_response


def compact(context: Context) -> None:
    revision = int(context.args[0])
    # Wait until the space is free, or the next put could raise the alarm again.
    message = {"revision": revision, "physical": True}
    response = connect_gateway(context).call("kv/compaction", message)
    print_response(context, response, [f"compacted revision {revision}"])


def list_alarms(context: Context) -> None:
    response = connect_gateway(context).call("maintenance/alarm", {}, reads=True)
    _print_alarms(context, response)


def disarm(context: Context) -> None:
    gateway = connect_gateway(context)
    response = gateway.call("maintenance/alarm", {}, reads=True)
    for alarm in response.get("alarms", ()):
        gateway.call("maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
    _print_alarms(context, response)


def _print_alarms(context: Context, response: Message) -> None:
    lines = [
        "".join(f"{field}:{value} " for field, value in alarm.items())
        for alarm in response.get("alarms", ())
    ]
    print_response(context, response, lines)
