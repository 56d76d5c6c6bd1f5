"""Runs the manual's restore drill, also for users that have only certificates."""

import re

from tests.support.pages import ROOT, Line, named_block, steps

PAGE = "docs/operations/restore-drill.rst"
TLS = "--client-cert-auth --trusted-ca-file certificates/ca.pem"
ROOT_FILES = "--cert certificates/client-root.pem --key certificates/client-root.key"


def test_drill_brings_back_a_deleted_key_and_keeps_a_later_write(reader):
    reader.follow(steps("docs/operations/backup.rst", "Continuous backup"))
    reader.follow(steps(PAGE, "Restoring beside the cluster"))


def documented_flags(first):
    """Return the literal that starts with some words in the drill's TLS variant."""
    text = (ROOT / PAGE).read_text().partition(".. _drill-certificates:")[2]
    return " ".join(re.search(f"``({first}[^`]*)``", text)[1].split())


def save_backup(reader):
    url = "https://127.0.0.1:2379"
    reader.type([Line("kvctl certificates --client root", "wrote ...\n")])
    member = reader.start(
        f"kvd --listen-client-urls {url} --advertise-client-urls {url} {TLS} "
        "--listen-peer-urls http://127.0.0.1:2380 "
        "--cert-file certificates/server.pem --key-file certificates/server.key"
    )
    member.wait_for_output("ready to serve")
    kvctl = f"kvctl --endpoints {url} --cacert certificates/ca.pem {ROOT_FILES}"
    for command in (
        "user add root --no-password",
        "user grant-role root root",
        "auth enable",
        "put /app/color blue",
        "backup save saved",
    ):
        reader.type([Line(f"{kvctl} {command} > /dev/null")])


def test_drill_reads_a_backup_whose_users_have_only_certificates(reader):
    save_backup(reader)
    advice = "...\nsome users have no password; if they ... --client-cert-auth, ...\n"
    reader.type([Line("kvd restore saved --data-dir drill.kvd", advice)])

    (line,) = named_block(PAGE, "start").lines
    start = line.command.replace("http://127.0.0.1:42379", "https://127.0.0.1:42379")
    drill = reader.start(f"{start} {documented_flags('--auto-tls')}")
    drill.wait_for_output("ready to serve")

    kvctl = f"kvctl {documented_flags('--endpoints')} {ROOT_FILES}"
    reader.type([Line(f"{kvctl} get /app/color --print-value-only", "blue\n")])
