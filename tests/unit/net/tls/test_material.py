"""Tests that invalid TLS files are reported with their option, path and reason."""

import base64
import random
import re

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from kvd.base.process.key_files import FILE_BYTES_MAX, read_key_file
from kvd.errors import ConfigError
from kvd.net.certificate_validity import is_due_for_renewal
from kvd.net.tls.certificate_names import display_name
from kvd.net.tls.certificates import CLIENT, revoke
from kvd.net.tls.contexts import inbound_context, outbound_context
from kvd.net.tls.material import read_material
from kvd.net.tls.settings import TlsSettings
from tests.support.sizes import random_runs
from tests.unit.net.tls.helpers import NOW, Certificates


@pytest.fixture(scope="module")
def certificates():
    made = Certificates()
    locked = made.issue("locked").key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )
    made.put("locked.key", locked)
    made.put("rubbish", b"rubbish")
    made.put("huge", b" " * (FILE_BYTES_MAX + 1))
    return made


@pytest.mark.parametrize(
    ("options", "lines"),
    [
        (
            {"cert_file": "none"},
            ["cert-file: none cannot be read: No such file or directory"],
        ),
        ({"cert_file": "huge"}, ["cert-file: huge is larger than 4194304 bytes"]),
        (
            {"cert_file": "rubbish", "key_file": "rubbish"},
            [
                "cert-file: rubbish contains no PEM certificates",
                "key-file: rubbish contains no PEM private key",
            ],
        ),
        (
            {"key_file": "locked.key"},
            [
                (
                    "key-file: locked.key is encrypted; use a private key without a "
                    "password"
                )
            ],
        ),
        (
            {"cert_file": "server.pem", "key_file": "peer.key"},
            ["key-file: peer.key does not match the certificate in cert-file"],
        ),
        (
            {"trusted_ca_file": "server.key"},
            ["trusted-ca-file: server.key contains no PEM certificates"],
        ),
        (
            {"crl_file": "rubbish"},
            [
                (
                    "client-crl-file: rubbish contains no valid certificate revocation "
                    "list (CRL)"
                )
            ],
        ),
        (
            {"crl_file": "rubbish", "prefix": "peer-"},
            [
                (
                    "peer-crl-file: rubbish contains no valid certificate revocation "
                    "list (CRL)"
                )
            ],
        ),
    ],
)
def test_each_invalid_tls_file_is_reported_once(certificates, options, lines):
    with pytest.raises(ConfigError) as caught:
        read_material(TlsSettings(**options), certificates.read)
    assert list(caught.value.problems) == lines


def test_multiple_pem_crls_and_a_single_der_crl_are_read(certificates):
    first = certificates.issue("first").certificate
    second = certificates.issue("second").certificate
    both = revoke(certificates.ca, [first], now=NOW) + revoke(
        certificates.ca, [second], now=NOW
    )
    certificates.put("both.pem", both)
    found = read_material(TlsSettings(crl_file="both.pem"), certificates.read)
    assert set().union(*found.revoked.values()) == {
        first.serial_number,
        second.serial_number,
    }
    der = x509.load_pem_x509_crl(revoke(certificates.ca, [first], now=NOW))
    certificates.put("one.der", der.public_bytes(serialization.Encoding.DER))
    found = read_material(TlsSettings(crl_file="one.der"), certificates.read)
    assert set().union(*found.revoked.values()) == {first.serial_number}


@pytest.mark.parametrize("option", ["trusted_ca_file", "cert_file", "crl_file"])
def test_pem_file_truncated_in_its_second_block_is_rejected(certificates, option):
    gone = certificates.issue("gone", usage=CLIENT).certificate
    chunks = {
        "trusted_ca_file": (certificates.ca, certificates.other_ca),
        "cert_file": (certificates.issue("server"), certificates.ca),
    }.get(option)
    if chunks:
        first, second = (chunk.certificate_pem for chunk in chunks)
    else:
        first = revoke(certificates.ca, [gone], now=NOW)
        second = revoke(certificates.other_ca, [gone], now=NOW)
    settings = TlsSettings(**{option: "cut.pem"})

    def content(data):
        found = read_material(settings, lambda _: data)
        return found.chain, found.authorities, found.revoked

    whole = content(first + second)
    for length in range(len(first + b"-----B"), len(first + second)):
        try:
            found = content((first + second)[:length])
        except ConfigError as error:
            (line,) = error.problems
            assert "cut.pem is truncated: " in line
        else:
            assert found == whole
            # only the final newline is missing
            assert length == len(first + second) - 1


def test_truncated_pem_block_before_a_complete_one_is_rejected(certificates):
    cut = certificates.ca.certificate_pem[:-40]
    certificates.put("glued.pem", cut + b"\n" + certificates.other_ca.certificate_pem)
    with pytest.raises(ConfigError, match=r"glued.pem is truncated"):
        read_material(TlsSettings(trusted_ca_file="glued.pem"), certificates.read)


def test_text_around_pem_blocks_is_ignored(certificates):
    data = b"# ----- ours -----\n-----\n%s--- until 2030 ---\n-----\n"
    certificates.put("told.pem", data % certificates.ca.certificate_pem)
    settings = TlsSettings(trusted_ca_file="told.pem")
    assert len(read_material(settings, certificates.read).authorities) == 1


def test_repr_never_shows_a_private_key(certificates):
    material = read_material(certificates.settings("server"), certificates.read)
    assert "PrivateKey" not in repr(material)
    assert "key" not in repr(certificates.ca)


@pytest.mark.parametrize("create_context", [inbound_context, outbound_context])
def test_ca_that_only_openssl_rejects_is_reported(certificates, create_context):
    der = certificates.ca.certificate.public_bytes(serialization.Encoding.DER)
    # The first occurrence of the name is the issuer, which kvd itself never parses.
    invalid = x509.load_der_x509_certificate(der.replace(b"our CA", b"our C\xff", 1))
    certificates.put("invalid.pem", invalid.public_bytes(serialization.Encoding.PEM))
    settings = certificates.settings("server", trusted_ca_file="invalid.pem")
    material = read_material(settings, certificates.read)
    with pytest.raises(ConfigError, match=r"trusted-ca-file: cannot use invalid\.pem"):
        create_context(settings, material)


def corrupt(data, rng):
    """Truncate a PEM file, or change a few bytes of the DER data in each block."""
    if rng.random() < 0.3:
        return data[: rng.randrange(len(data))]
    blocks = re.findall(
        rb"(-----BEGIN [^-]+-----)\n(.*?)(-----END [^-]+-----)", data, re.DOTALL
    )
    made = []
    for begin, body, end in blocks:
        der = bytearray(base64.b64decode(body))
        for _ in range(rng.randrange(1, 3)):
            der[rng.randrange(len(der))] = rng.randrange(256)
        made.append(begin + b"\n" + base64.encodebytes(bytes(der)) + end + b"\n")
    return b"".join(made)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(random_runs(4)))
def test_truncated_or_corrupt_tls_files_raise_only_config_error(certificates, seed):
    # Any other exception would stop the periodic certificate reload for good.
    rng = random.Random(seed)
    gone = certificates.issue("gone", usage=CLIENT).certificate
    certificates.put(
        "two.pem",
        certificates.ca.certificate_pem + certificates.other_ca.certificate_pem,
    )
    certificates.put(
        "two-crl.pem",
        revoke(certificates.ca, [gone], now=NOW)
        + revoke(certificates.other_ca, [], now=NOW),
    )
    settings = certificates.settings(
        "server", trusted_ca_file="two.pem", crl_file="two-crl.pem"
    )
    lines = []
    for _ in range(150):
        spoilt = rng.choice(["server.pem", "server.key", "two.pem", "two-crl.pem"])
        files = {
            **certificates.files,
            spoilt: corrupt(certificates.files[spoilt], rng),
        }
        try:
            material = read_material(settings, files.__getitem__)
            inbound_context(settings, material)
            outbound_context(settings, material)
            for certificate in material.certificates:
                display_name(certificate)
                is_due_for_renewal(certificate, NOW)
        except ConfigError as error:
            lines += error.problems
    assert len(lines) > 75
    for line in lines:
        assert re.match(r"[a-z-]+-file: \S+ \S", line), line


def test_oversized_key_file_is_not_read_completely(tmp_path):
    """The path could be that of a device or a log file."""
    with open(tmp_path / "large", "wb") as file:
        file.truncate(2 * FILE_BYTES_MAX)
    assert len(read_key_file(str(tmp_path / "large"))) == FILE_BYTES_MAX + 1
