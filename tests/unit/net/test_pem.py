"""Tests that members, the Python client and kvctl read PEM files by one rule."""

import ssl
from contextlib import suppress

import pytest
from cryptography.hazmat.primitives import serialization

from kvd.base.process.key_files import read_key_file
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.errors import CommandError
from kvd.client.tls import TLS, ClientTlsPolicy
from kvd.config import TokenSigning
from kvd.errors import ConfigError
from kvd.frontend.v3.auth.signed_tokens import SignedTokens
from kvd.net.tls.certificates import CLIENT, revoke
from kvd.net.tls.material import read_material
from kvd.net.tls.settings import TlsSettings
from tests.unit.net.tls.helpers import NOW, Certificates

CERTIFICATES = Certificates()
ANN = CERTIFICATES.issue("ann", usage=CLIENT, authority=CERTIFICATES.middle)
CA, OTHER_CA = (CERTIFICATES.read(name).decode() for name in ("ca.pem", "other-ca.pem"))
FILES = {
    "ca.pem": OTHER_CA + CA,
    "ann.pem": (ANN.certificate_pem + CERTIFICATES.middle.certificate_pem).decode(),
    "ann.key": ANN.key_pem.decode(),
    "crl.pem": revoke(CERTIFICATES.ca, [ANN.certificate], now=NOW).decode(),
}


def prefixed(prefix, text):
    return "".join(prefix + line for line in text.splitlines(keepends=True))


def appended_by_powershell(text):
    first, marker, rest = text.partition("-----END CERTIFICATE-----\n")
    return (first + marker).encode() + rest.encode("utf-16-le")


FORMS = {
    "clean": lambda text: text,
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "CR": lambda text: text.replace("\n", "\r"),
    "CRLF converted twice": lambda text: text.replace("\n", "\r\r\n"),
    "a BOM before each block": lambda text: text.replace("-----BEG", "\ufeff-----BEG"),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16BE": lambda text: f"\ufeff# \u8bc1\u4e66\n{text}".encode("utf-16-be"),
    "appended by PowerShell": appended_by_powershell,
    "a Latin-1 comment": lambda text: f"# Z\xfcrich\n{text}".encode("latin-1"),
    "no final line break": str.rstrip,
    "joined without a line break": lambda text: text.replace("-\n-", "--"),
    "indented": lambda text: prefixed("  \t", text),
    "no-break spaces": lambda text: prefixed(" ", text).replace(" ", "\xa0"),
    "trailing spaces": lambda text: text.replace("\n", "  \n"),
    "blank lines": lambda text: text.replace("\n", "\n\n"),
    "on one line": lambda text: text.replace("\n", " "),
    "OpenSSL's attributes": lambda text: f"Bag Attributes\nsubject=CN = ann\n{text}",
    "a final rule": lambda text: text + "-" * 20,
    "a final Ctrl-Z": lambda text: text + "\x1a",
    "a comment that quotes a marker": lambda text: f"# -----BEGIN X-----\n{text}",
    "an old copy after #": lambda text: prefixed("# ", text) + text,
    "an old copy after //": lambda text: text + prefixed("//", text),
    "an old copy with # before BEGIN": lambda text: (
        text.replace("-----BEGIN", "#-----BEGIN") + text
    ),
}


def write_files(directory, files):
    for name, content in files.items():
        data = content.encode() if isinstance(content, str) else content
        (directory / name).write_bytes(data)
    return [str(directory / name) for name in FILES]


def read_as_member(ca, certificate, key, crl):
    settings = TlsSettings(
        trusted_ca_file=ca, cert_file=certificate, key_file=key, crl_file=crl
    )
    return read_material(settings, read_key_file)


def read_as_client(ca, certificate, key, _crl):
    tls = TLS.from_files(ca_file=ca, cert_file=certificate, key_file=key)
    return ClientTlsPolicy(tls)


def read_as_kvctl(ca, certificate, key, _crl):
    return TlsFiles(ca, certificate, key).context()


def name_seen_by_server(context, directory):
    """Run a handshake with a server that knows only the root CA."""
    both = directory / "server.pem"
    both.write_bytes(CERTIFICATES.read("server.pem") + CERTIFICATES.read("server.key"))
    accepting = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=CA)
    accepting.load_cert_chain(both)
    accepting.verify_mode = ssl.CERT_REQUIRED
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname="localhost")
    server = accepting.wrap_bio(up, down, server_side=True)
    for end in 2 * (client, server):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return server.getpeercert()["subject"]


@pytest.mark.parametrize("form", FORMS)
def test_files_mean_the_same_however_they_were_saved(tmp_path, form):
    saved = {name: FORMS[form](text) for name, text in FILES.items()}
    paths = write_files(tmp_path, saved)

    material = read_as_member(*paths)
    assert material.authorities == (
        CERTIFICATES.other_ca.certificate,
        CERTIFICATES.ca.certificate,
    )
    assert material.chain == (ANN.certificate, CERTIFICATES.middle.certificate)
    assert [*material.revoked.values()] == [{ANN.certificate.serial_number}]

    read_as_client(*paths)

    context = read_as_kvctl(*paths)
    assert len(context.get_ca_certs()) == 2
    assert name_seen_by_server(context, tmp_path) == ((("commonName", "ann"),),)

    # This checks that the certificate verifies what the key has signed.
    SignedTokens(TokenSigning("ES256", *paths[1:3], 300), wall_time_ns=lambda: 0)


@pytest.mark.parametrize("comment", ["#", "  # ", "; ", "REM ", "\uff03"])
def test_commented_out_ca_is_not_trusted(tmp_path, comment):
    paths = write_files(tmp_path, FILES | {"ca.pem": prefixed(comment, OTHER_CA) + CA})
    assert read_as_member(*paths).authorities == (CERTIFICATES.ca.certificate,)
    assert read_as_kvctl(*paths).get_ca_certs(True) == [ssl.PEM_cert_to_DER_cert(CA)]


def traditional_key(encryption):
    pem = serialization.Encoding.PEM
    key_format = serialization.PrivateFormat.TraditionalOpenSSL
    return ANN.key.private_bytes(pem, key_format, encryption).decode()


def test_key_may_share_its_file_with_parameters_and_certificates(tmp_path):
    curve = NOT_DER.format("EC PARAMETERS")
    both = curve + traditional_key(serialization.NoEncryption()) + FILES["ann.pem"]
    paths = write_files(tmp_path, FILES | {"ann.pem": both, "ann.key": both})
    assert read_as_member(*paths).key.public_key() == ANN.key.public_key()
    assert name_seen_by_server(read_as_kvctl(*paths), tmp_path)


SECOND = CA.count("\n") + 1
NOT_DER = "-----BEGIN {0}-----\nAAAA\n-----END {0}-----\n"


@pytest.mark.parametrize("read", [read_as_member, read_as_client, read_as_kvctl])
@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("ca.pem", prefixed("#", CA), "contains no PEM certificates"),
        ("ca.pem", CA + CA[:99], f"the block at line {SECOND} has no END line"),
        ("ca.pem", CA + CA[:9], "its last line is an incomplete BEGIN line"),
        ("ca.pem", CA[1:] + CA, f"the END at line {SECOND - 1} has no BEGIN line"),
        ("ca.pem", f"{CA}ca: {CA}", f"has text before the BEGIN at line {SECOND}"),
        ("ca.pem", CA + CA.replace("\n", "\\n"), f"line {SECOND} that is not valid"),
        ("ann.pem", CA + NOT_DER.format("CERTIFICATE"), f"line {SECOND} that cannot"),
        ("ann.key", NOT_DER.format("PRIVATE KEY"), "line 1 that cannot be parsed"),
        ("ann.key", CA, "contains no PEM private key"),
        (
            "ann.key",
            traditional_key(serialization.BestAvailableEncryption(b"secret")),
            "is encrypted",
        ),
    ],
    ids=range(10),
)
def test_every_reader_names_the_same_mistake(tmp_path, read, name, content, message):
    with pytest.raises((ConfigError, ValueError, CommandError), match=message):
        read(*write_files(tmp_path, FILES | {name: content}))
