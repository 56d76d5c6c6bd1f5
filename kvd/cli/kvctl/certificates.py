"""
``kvctl certificates``: makes an authority and certificates for a cluster.

It writes files and asks no member; what makes certificates is loaded when it runs.
"""

from __future__ import annotations

from datetime import UTC, datetime

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import Failed


def run(context: Context) -> None:
    """Make the certificates that the command's flags ask for."""
    from kvd.net.tls.generate import generate  # noqa: PLC0415 -- no other command needs it

    if len(context.args) > 1:
        raise Failed("certificates: expected at most one directory")
    folder = context.args[0] if context.args else "certificates"
    try:
        written = generate(
            folder,
            hosts=context.texts("host"),
            clients=context.texts("client"),
            revoked=context.texts("revoke"),
            days=context.number("days"),
            renew=context.on("renew"),
            now=datetime.now(UTC),
        )
    except (OSError, ValueError, TypeError, OverflowError) as error:
        raise Failed(f"certificates: {error}") from None
    context.say(
        f"wrote {', '.join(written)} to {folder}; keep ca.key private and do not copy "
        "it to any member"
    )
