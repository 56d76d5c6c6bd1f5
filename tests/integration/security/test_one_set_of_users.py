"""The manual's setup of three services with certificates, on a real member."""

import re
import shlex

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.pages import named_block
from tests.support.servers import kill_all, start_all
from tests.support.tls_members import CertificateDirectory, Client, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

PAGE = "docs/tutorials/secure-cluster.rst"
SERVICES = ("web", "billing", "mail")


def commands_of_the_manual() -> list[list[str]]:
    """Return kvctl's arguments in the example with certificates."""
    blocks = (named_block(PAGE, f"create-{what}") for what in ("certificates", "users"))
    text = "\n".join(line.command for block in blocks for line in block.lines)
    lines = re.findall(r"kvctl (.*)", text.replace("\\\n", ""))
    return [shlex.split(line) for line in lines]


def test_one_file_confines_three_services_in_both_apis(tmp_path, monkeypatch):
    certificates, *accounts = commands_of_the_manual()
    monkeypatch.chdir(tmp_path)
    (tmp_path / "accounts.yml").write_text(named_block(PAGE, "accounts").text)
    files = CertificateDirectory(tmp_path / "certificates")
    files.make(*(f"--client={name}" for name in SERVICES if name in certificates))
    (member,) = tls_cluster(tmp_path, files, 1)

    def kvctl(user, *words):
        stem = files.file(f"client-{user}")
        return run_kvctl(
            *LONG_TIMEOUTS,
            *("--endpoints", member.options["advertise-client-urls"]),
            *("--cacert", files.file("ca.pem")),
            *("--cert", f"{stem}.pem", "--key", f"{stem}.key"),
            *words,
        )

    try:
        start_all([member])
        for words in accounts:
            assert kvctl("root", *words).status == 0, words
        for user in SERVICES:
            in_v2 = Client(member, files.context(user), keep=False)
            for owner in SERVICES:
                status, _ = in_v2.fetch(f"/v2/keys/{owner}/{user}", "PUT", "value=1")
                assert status == (201 if user == owner else 401)
                in_v3 = kvctl(user, "put", f"/{owner}/{user}", "1")
                assert (in_v3.status == 0) == (user == owner)
                reason = (
                    f'"{user}" needs write permission for the key "/{owner}/{user}"'
                )
                assert (reason in in_v3.err) == (user != owner)
        assert member.fetch("/v2/keys/web/web")[0] == 401
    finally:
        kill_all([member])
