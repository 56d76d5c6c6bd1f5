"""Options of etcd's that kvd knows and does not act on, each with the reason."""

from __future__ import annotations

from typing import Final

import attrs

from kvd.server.options.values import (
    Boolean,
    Choice,
    Milliseconds,
    Text,
    ValueType,
    Whole,
)

_ANY: Final = Text()


@attrs.frozen
class Unhonoured:
    """
    An option of etcd's that kvd knows but does not act on.

    :ivar inert: values with which etcd behaves as kvd does anyway: no warning.
    :ivar kind: the type of the value: etcd refuses anything else, so do we.
    :ivar refused: another value would change what the cluster is, so the member does
        not start rather than do something else than asked.
    :ivar noted: true if it does no harm either; one line names all such options.
    """

    name: str
    why: str
    inert: tuple[str, ...] = ("",)
    boolean: bool = False
    kind: ValueType = _ANY
    refused: bool = False
    noted: bool = False

    def changes_nothing(self, text: str) -> bool:
        """
        True if etcd, too, would behave with this value as kvd does.

        :raises ValueError: it may not stand there.
        """
        return not text or self.kind.read(text) in map(
            self.kind.read, filter(None, self.inert)
        )


NO_PART: Final = "ignored, because kvd has no such feature"
_COMPARED = "use state-check-interval to schedule corruption checks"
_FOUNDERS = (
    "v3 discovery is not supported; use initial-cluster, discovery or discovery-srv"
)
_LOUD = (
    "kvd instead logs a warning when its event loop is blocked for a quarter of "
    "election-timeout"
)
_ROTATION = "rotate the log file with logrotate, then send SIGHUP"
_ROTATION_DEFAULT = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'
_OLD = "etcd has also ignored it since 0.5"
_COUNT = Whole(0, 10**18 - 1)
_DURATION = Milliseconds()


def _switch(name: str, why: str, *inert: str) -> Unhonoured:
    return Unhonoured(name, why, ("", "false", *inert), boolean=True, kind=Boolean())


def _either(name: str, why: str) -> Unhonoured:
    """Describe a switch with both of whose positions etcd behaves as kvd does."""
    return _switch(name, f"{why}; both values are accepted", "true")


def _no_part(name: str, kind: ValueType, *default: str) -> Unhonoured:
    boolean = isinstance(kind, Boolean)
    inert = ("", *default)
    return Unhonoured(name, NO_PART, inert, boolean=boolean, kind=kind, noted=True)


# Most of these began with ``experimental-`` before etcd 3.6; see ``name_of_today``.
UNHONOURED: Final = (
    Unhonoured(
        "v2-deprecation",
        "kvd always keeps v2 data",
        ("", "not-yet"),
        kind=Choice(
            (
                "not-yet",
                "write-only",
                "write-only-skip-check",
                "write-only-drop-data",
                "gone",
            )
        ),
    ),
    # Both values are accepted: the wait that it shortens is over before a client can connect.
    _either(
        "initial-election-tick-advance",
        "the first election waits for the full election timeout, or starts "
        "immediately in a single-member cluster",
    ),
    _no_part("backend-batch-interval", _DURATION, "0"),
    _no_part("backend-batch-limit", _COUNT, "0"),
    _no_part("backend-bbolt-freelist-type", _ANY, "array"),
    _no_part("bootstrap-defrag-threshold-megabytes", _COUNT, "0"),
    _no_part("client-cert-file", _ANY),  # of etcd's gateway towards its own port
    _no_part("client-key-file", _ANY),
    _no_part("compaction-batch-limit", _COUNT, "1000", "0"),
    _no_part("compaction-sleep-interval", _DURATION, "0"),
    _no_part("downgrade-check-time", _DURATION, "5s"),
    _no_part("enable-distributed-tracing", Boolean(), "false"),
    _no_part("distributed-tracing-address", _ANY, "localhost:4317"),
    _no_part("distributed-tracing-service-name", _ANY, "etcd"),
    _no_part("distributed-tracing-instance-id", _ANY),
    _no_part("distributed-tracing-sampling-rate", _COUNT, "0"),
    _no_part("experimental-enable-v2v3", _ANY),
    _no_part("experimental-txn-mode-write-with-shared-buffer", Boolean(), "true"),
    _no_part("next-cluster-version-compatible", Boolean(), "false"),
    _no_part("raft-read-timeout", _DURATION, "5s"),
    _no_part("raft-write-timeout", _DURATION, "5s"),
    Unhonoured("discovery-endpoints", _FOUNDERS, refused=True),
    Unhonoured("discovery-token", _FOUNDERS, refused=True),
    _no_part("discovery-dial-timeout", _DURATION, "2s"),
    _no_part("discovery-request-timeout", _DURATION, "5s"),
    _no_part("discovery-keepalive-time", _DURATION, "2s"),
    _no_part("discovery-keepalive-timeout", _DURATION, "6s"),
    _no_part("discovery-insecure-transport", Boolean(), "true"),
    _no_part("discovery-insecure-skip-tls-verify", Boolean(), "false"),
    _no_part("discovery-cert", _ANY),
    _no_part("discovery-key", _ANY),
    _no_part("discovery-cacert", _ANY),
    _no_part("discovery-user", _ANY),
    _no_part("discovery-password", _ANY),
    Unhonoured(
        "grpc-keepalive-min-time",
        "clients may ping at any rate below the flood limit",
        ("", "5s"),
        kind=_DURATION,
    ),
    _either(
        "experimental-enable-lease-checkpoint-persist",
        "lease checkpoints are always persisted",
    ),
    _either(
        "experimental-stop-grpc-service-on-defrag",
        "defragmentation is a no-op in kvd",
    ),
    _either(
        "experimental-initial-corrupt-check",
        "WAL records and snapshots are verified whenever they are read",
    ),
    _either("experimental-compact-hash-check-enabled", _COMPARED),
    Unhonoured("compact-hash-check-time", _COMPARED, ("", "1m"), kind=_DURATION),
    Unhonoured("corrupt-check-time", _COMPARED, ("", "0s"), kind=_DURATION),
    Unhonoured(
        "max-learners",
        "the cluster allows one learner at a time",
        ("", "1"),
        kind=_COUNT,
    ),
    _switch("memory-mlock", "kvd does not lock its memory; run it without swap"),
    *(
        Unhonoured(
            f"peer-client-{name}-file",
            "kvd uses peer-cert-file for outgoing peer connections too, so that "
            "certificate must also be valid for client authentication",
            refused=True,
        )
        for name in ("cert", "key")
    ),
    _switch(
        "peer-skip-client-san-verification",
        "names in the certificates of connecting peers are checked only if a "
        "peer-cert-allowed-* option is set",
    ),
    Unhonoured(
        "self-signed-cert-validity",
        "auto-tls certificates are valid for one year and are renewed automatically",
        ("", "1"),
        kind=_COUNT,
    ),
    _either("socket-reuse-address", "kvd always sets SO_REUSEADDR"),
    _switch("socket-reuse-port", "kvd does not share a port between processes"),
    Unhonoured("warning-apply-duration", _LOUD, ("", "100ms"), kind=_DURATION),
    Unhonoured("warning-unary-request-duration", _LOUD, ("", "300ms"), kind=_DURATION),
    _switch("unsafe-no-fsync", "kvd always fsyncs a write before acknowledging it"),
    _switch("enable-pprof", "pprof profiles only Go programs"),
    Unhonoured(
        "log-format",
        "use the logger option: zap for JSON, capnslog for plain text",
        kind=Choice(("json", "console")),
    ),
    _switch("enable-log-rotation", _ROTATION),
    Unhonoured(
        "log-rotation-config-json",
        _ROTATION,
        ("", _ROTATION_DEFAULT, "{}"),
    ),
    *(
        Unhonoured(name, _OLD, boolean=True)
        for name in (
            "cluster-active-size",
            "cluster-remove-delay",
            "cluster-sync-interval",
            "force",
            "max-result-buffer",
            "max-retry-attempts",
            "peer-heartbeat-interval",
            "peer-election-timeout",
            "retry-interval",
            "snapshot",
            "v",
            "vv",
            "test.coverprofile",
            "test.outputdir",
        )
    ),
)

UNHONOURED_BY_NAME: Final = {option.name: option for option in UNHONOURED}
