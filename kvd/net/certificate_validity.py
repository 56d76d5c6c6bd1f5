"""
Decides when a certificate is due for renewal, for the log, the metrics and kvctl.

A fixed number of days would report a short-lived certificate from the moment that it
is issued. Automatic issuers renew after a half to four fifths of the lifetime, so a
certificate is reported only once that renewal is overdue.
"""

from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509

from kvd.net.client_protocol import CERTIFICATE_WARN_DAYS

_LAST_PART_OF_LIFETIME: Final = 0.2


class FileExpiry(NamedTuple):
    """
    When the certificates in one TLS file expire.

    :ivar option: the name of the file's option.
    :ivar days_left: the days until the first one expires, negative if it has.
    :ivar is_due: whether any of them is due for renewal.
    :ivar is_port_stale: whether its port uses an earlier version of any TLS file,
        because the current one is invalid.
    """

    option: str
    days_left: float
    is_due: bool
    is_port_stale: bool = False


def valid_from(certificate: x509.Certificate) -> datetime:
    """Return the start of a certificate's validity, or the year 1 for the year 0."""
    try:
        return certificate.not_valid_before_utc
    except ValueError:  # X.509 allows the year 0, and Python does not.
        return datetime.min.replace(tzinfo=UTC)


def is_due_for_renewal(certificate: x509.Certificate, now: datetime) -> bool:
    """Return whether at most 30 days and a fifth of its lifetime are left."""
    end = certificate.not_valid_after_utc
    last_part = (end - valid_from(certificate)) * _LAST_PART_OF_LIFETIME
    return end - now <= min(last_part, timedelta(days=CERTIFICATE_WARN_DAYS))
