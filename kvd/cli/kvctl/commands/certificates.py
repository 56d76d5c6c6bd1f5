"""
``kvctl certificates``: generates a CA and TLS certificates for a cluster.

The command only writes local files.
"""

from datetime import UTC, datetime

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import CommandError
from kvd.net.tls.generate import export_pkcs12, generate


def run(context: Context) -> None:
    """Generate the certificates requested by the command's flags."""
    directory = context.args[0] if context.args else "certificates"
    try:
        written = generate(
            directory,
            hosts=context.repeated_flag("host"),
            clients=[
                *dict.fromkeys(
                    context.repeated_flag("client") + context.repeated_flag("browser")
                )
            ],
            revoked=context.repeated_flag("revoke"),
            days=context.int_flag("days"),
            renew=context.is_set("renew"),
            now=datetime.now(UTC),
            warn=lambda text: context.warn(f"kvctl: warning: {text}"),
        )
        exported = [
            export_pkcs12(directory, name) for name in context.repeated_flag("browser")
        ]
    except (OSError, ValueError, TypeError, OverflowError) as error:
        raise CommandError(f"certificates: {error}") from None
    context.print_lines(
        f"wrote {', '.join(written)} to {directory}; keep ca.key private and do not "
        "copy it to any member"
    )
    for file_name, password in exported:
        context.print_lines(
            f"wrote {file_name} for a browser; its password is {password}"
        )
