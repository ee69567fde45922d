"""Create the cluster's certificate authority and the TLS certificates that it signs.

Every connection to a node must present such a certificate, even on loopback.
"""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from ipaddress import ip_address
from pathlib import Path
from ssl import SSLContext
from tempfile import TemporaryDirectory

from relet.errors import SettingsError
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import Cluster
from relet.store.cluster.folder import NodeFolder, write_private

try:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
except ImportError:
    raise SettingsError(
        "A cluster needs the package cryptography. Install it with: pip install 'relet[cluster]'"
    ) from None

_VALID_FROM = datetime(1970, 1, 1, tzinfo=UTC)
"""The start of each certificate's validity.

It is far in the past, so that a machine whose clock is behind can still connect and detect its clock error.
"""


def new_authority(log_id: str, expires: date) -> str:
    """Create the cluster's certificate authority, and return its private key and self-signed certificate as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name(f"relet {log_id}")
    builder = _certificate_builder(name, name, key, expires).add_extension(
        x509.BasicConstraints(True, 0), critical=True
    )
    return _pem(key, builder.sign(key, SHA256()))


def issue_certificate(cluster: Cluster, folder: NodeFolder) -> None:
    """Write a new certificate for a node, and the authority's certificate, into the node's folder.

    Raises SettingsError if the key in `cluster.toml` is damaged.
    """
    signer, authority = _load_authority(cluster)
    key = ec.generate_private_key(ec.SECP256R1())
    address = cluster.addresses[folder.number]
    host = x509.DNSName(address.host) if address.is_host_name else x509.IPAddress(ip_address(address.host))
    builder = _certificate_builder(_name(f"node{folder.number}"), authority.subject, key, cluster.config.expires)
    builder = builder.add_extension(x509.SubjectAlternativeName([host]), critical=False)
    write_private(folder.authority, authority.public_bytes(Encoding.PEM).decode())
    write_private(folder.certificate, _pem(key, builder.sign(signer, SHA256())))


def client_tls_context(cluster: Cluster) -> SSLContext:
    """Return a TLS context with which any machine that has `cluster.toml` can call the nodes."""
    with TemporaryDirectory(prefix="relet-") as path:  # The `ssl` module can load keys only from files.
        folder = NodeFolder(Path(path), 1)
        issue_certificate(cluster, folder)
        return tls_context(folder)


def _load_authority(cluster: Cluster) -> tuple[ec.EllipticCurvePrivateKey, x509.Certificate]:
    pem = cluster.config.key.encode()
    damaged = SettingsError(f"The key in {cluster.file} is damaged. Copy the file from another node.")
    try:
        key = load_pem_private_key(pem, None)
        certificate = x509.load_pem_x509_certificate(pem)
    except ValueError:
        raise damaged from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise damaged
    return key, certificate


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, expires: date
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key.public_key())
    with_validity = builder.not_valid_before(_VALID_FROM).not_valid_after(datetime.combine(expires, time(), UTC))
    return with_validity.serial_number(x509.random_serial_number())


def _pem(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> str:
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (private + certificate.public_bytes(Encoding.PEM)).decode()
