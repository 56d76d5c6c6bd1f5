"""The names that kvd reads from a certificate."""

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from kvd.net.tls.certificate_names import read_common_name
from tests.unit.net.tls.helpers import NOW


def test_last_of_several_common_names_identifies_the_user():
    """Go reads the last one, and so does etcd."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [x509.NameAttribute(x509.NameOID.COMMON_NAME, it) for it in ("root", "ann")]
    )
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, NOW, NOW)
    assert read_common_name(builder.sign(key, hashes.SHA256())) == "ann"
