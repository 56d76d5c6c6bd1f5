"""
``kvctl certificates``: makes an authority and certificates for a cluster.

It writes files and asks no member; what makes certificates is loaded when it runs.
"""

from __future__ import annotations

from datetime import UTC, datetime

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import CommandError


def run(context: Context) -> None:
    """Make the certificates that the command's flags ask for."""
    from kvd.net.tls.generate import generate  # noqa: PLC0415 -- no other command needs it

    if len(context.args) > 1:
        raise CommandError("certificates: expected at most one directory")
    directory = context.args[0] if context.args else "certificates"
    try:
        written = generate(
            directory,
            hosts=context.texts("host"),
            clients=context.texts("client"),
            revoked=context.texts("revoke"),
            days=context.number("days"),
            renew=context.is_set("renew"),
            now=datetime.now(UTC),
        )
    except (OSError, ValueError, TypeError, OverflowError) as error:
        raise CommandError(f"certificates: {error}") from None
    context.print_lines(
        f"wrote {', '.join(written)} to {directory}; keep ca.key private and do not copy "
        "it to any member"
    )
