"""X.509 certificates for the TLS connections between remote clients and members.

The certificate authority's Ed25519 key is derived from the cluster key with HKDF (RFC 5869), so
every member is the same authority and needs no further file. The extended key usage (RFC 5280,
section 4.2.1.12) keeps a client's certificate from being accepted as that of a member.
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
from unisono.store.wire.permissions import READ_WRITE, SINGLE_USE_URI, Permissions, parse_uris
from unisono.store.wire.tls import read_credentials

NAME_CHARS_MAX: Final = 64
"""The upper bound of a common name in RFC 5280."""
VALID_FROM: Final = datetime(2020, 1, 1, tzinfo=UTC)
"""A fixed date, so that a host whose clock is behind accepts new certificates."""
NEVER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def check_client_name(name: str) -> None:
    """Raise UsageError unless `name` fits in a certificate."""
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
        self,
        name: str,
        expires: datetime,
        permissions: Permissions = READ_WRITE,
        *,
        is_single_use: bool = False,
    ) -> bytes:
        """Return a new client's certificate, its private key and the authority's certificate.

        Nothing warns about the expiry of credentials for a single use. They work until then.
        """
        check_client_name(name)
        uris = permissions.to_uris() + ([SINGLE_USE_URI] if is_single_use else [])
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


def name_credentials(path: Path, expected: str) -> str:
    """Return the `name_serial` of a file, which must be for `expected`. Raises ConfigError."""
    try:
        certificate = x509.load_pem_x509_certificate(read_credentials(path))
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except ValueError:
        raise ConfigError(f"{path} is not a credentials file") from None
    names = [each.value for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    if names != [expected]:
        found = ", ".join(map(repr, names))
        raise ConfigError(f"{path} holds the credentials of {found}, not of {expected!r}")
    return name_serial(expected, certificate.serial_number)


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def name_serial(name: str, serial: int) -> str:
    """Return the entry that revokes one certificate of a client, rather than all of them."""
    return f"{name}:{serial:x}"
