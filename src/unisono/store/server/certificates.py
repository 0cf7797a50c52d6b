"""X.509 certificates for the TLS connections between remote clients and members.

The certificate authority's Ed25519 key is derived from the cluster key with HKDF (RFC 5869), so
every member is the same authority and needs no further file. The extended key usage (RFC 5280,
section 4.2.1.12) keeps a client's certificate from being accepted as that of a member.

Certificates are revoked in a text file, with a client's name or one of its certificates per line.
"""

from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from unisono._base.errors import ConfigError, UsageError
from unisono._base.limits import MIB
from unisono._os.trusted_path import Role, check_path
from unisono.store.wire.permissions import READ_WRITE, Permissions, parse_uris

NAME_CHARS_MAX: Final = 64
"""The upper bound of a common name in RFC 5280."""
REVOKED_BYTES_MAX: Final = MIB
VALID_FROM: Final = datetime(2020, 1, 1, tzinfo=UTC)
"""A fixed date, so that a host whose clock is behind accepts new certificates."""
NEVER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def check_client_name(name: str) -> None:
    """Raise UsageError unless `name` fits in a certificate and in a list of revoked names."""
    is_plain = name.isascii() and all(each.isalnum() or each in "._-@" for each in name)
    if not (is_plain and 0 < len(name) <= NAME_CHARS_MAX and name[0].isalnum()):
        raise UsageError(
            f"invalid client name {name!r}: expected up to {NAME_CHARS_MAX} letters, digits, dots, "
            "dashes, underscores and @, starting with a letter or digit"
        )


def read_permissions(credentials: bytes) -> Permissions:
    """Return what a credentials file claims, without verifying it. Raises ValueError."""
    extensions = [each.value for each in x509.load_pem_x509_certificate(credentials).extensions]
    names = [each for each in extensions if isinstance(each, x509.SubjectAlternativeName)]
    return parse_uris(names[0].get_values_for_type(x509.UniformResourceIdentifier) if names else ())


class Authority:
    """The certificate authority of the clusters that use `cluster_key`. Its output is PEM."""

    def __init__(self, cluster_key: bytes) -> None:
        seed = HKDF(SHA256(), 32, b"unisono/tls1/ca", b"ed25519").derive(cluster_key)
        self._key = Ed25519PrivateKey.from_private_bytes(seed)
        fingerprint = sha256(self._key.public_key().public_bytes_raw()).hexdigest()[:16]
        self._name = _common_name(f"Unisono cluster {fingerprint}")
        builder = self._begin(self._name, self._key, NEVER, is_authority=True)
        self.certificate = builder.sign(self._key, None).public_bytes(Encoding.PEM)

    def issue_client(
        self, name: str, expires: datetime, permissions: Permissions = READ_WRITE
    ) -> bytes:
        """Return a new client's certificate, its private key and the authority's certificate."""
        check_client_name(name)
        uris = permissions.to_uris()
        return self._issue(name, ExtendedKeyUsageOID.CLIENT_AUTH, expires, *uris) + self.certificate

    def issue_member(self) -> bytes:
        """Return a new member's certificate and private key, which are meant to stay in memory."""
        return self._issue("Unisono member", ExtendedKeyUsageOID.SERVER_AUTH, NEVER)

    def _issue(
        self, name: str, usage: x509.ObjectIdentifier, expires: datetime, *uris: str
    ) -> bytes:
        key = Ed25519PrivateKey.generate()
        builder = self._begin(_common_name(name), key, expires, is_authority=False)
        builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), critical=True)
        if uris:
            names = x509.SubjectAlternativeName(map(x509.UniformResourceIdentifier, uris))
            builder = builder.add_extension(names, critical=False)
        certificate = builder.sign(self._key, None).public_bytes(Encoding.PEM)
        return certificate + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    def _begin(
        self, subject: x509.Name, key: Ed25519PrivateKey, expires: datetime, *, is_authority: bool
    ) -> x509.CertificateBuilder:
        public, issuer = key.public_key(), self._key.public_key()
        serial = int.from_bytes(sha256(public.public_bytes_raw()).digest()[:16])
        usage = x509.KeyUsage(
            digital_signature=not is_authority,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=is_authority,
            crl_sign=False,
            encipher_only=False,
            decipher_only=False,
        )
        constraints = x509.BasicConstraints(is_authority, 0 if is_authority else None)
        return (
            x509.CertificateBuilder(self._name, subject, public, serial, VALID_FROM, expires)
            .add_extension(constraints, critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer), False)
        )


def read_identity(credentials: bytes) -> tuple[str, int]:
    """Return the unverified name and serial number in a credentials file. Raises ValueError."""
    certificate = x509.load_pem_x509_certificate(credentials)
    return certificate.subject.rfc4514_string().removeprefix("CN="), certificate.serial_number


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def revoked_path(key_file: Path) -> Path:
    """Return the default location of the list of revoked names."""
    return key_file.with_name(f"{key_file.name}.revoked")


def name_serial(name: str, serial: int) -> str:
    """Return the line that revokes one certificate of a client, rather than all of them."""
    return f"{name}:{serial:x}"


def read_revoked(path: Path) -> frozenset[str]:
    """Return the names in a list with one per line, which need not exist. Raises ConfigError."""
    try:
        check_path(path, Role.FILE)
        with path.open("rb") as file:
            data = file.read(REVOKED_BYTES_MAX + 1)
    except FileNotFoundError:
        return frozenset()
    except OSError as error:
        raise ConfigError(f"cannot read the revoked names in {path}: {error.strerror}") from error
    if len(data) > REVOKED_BYTES_MAX:
        raise ConfigError(f"{path} is too large (maximum {REVOKED_BYTES_MAX} bytes)")
    return frozenset(filter(None, map(str.strip, data.decode(errors="replace").splitlines())))
