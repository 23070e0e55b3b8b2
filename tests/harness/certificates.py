"""Creates certificates with `openssl`. Stored ones would expire."""

import shutil
import ssl
import subprocess
from pathlib import Path

from attrs import frozen

from cluster.transport.tls import TlsContexts, load_tls

OPENSSL = shutil.which("openssl")
WITHOUT_OPENSSL = "the openssl program, which makes the certificates, is not installed"


@frozen
class Credentials:
    """The paths of a certificate, its key, and the authority that its owner trusts."""

    certificate: str
    key: str
    authority: str

    def client_context(self, *, shows_certificate: bool = True) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.authority)
        if shows_certificate:
            context.load_cert_chain(self.certificate, self.key)
        return context


class Authority:
    """Signs certificates in a directory.

    Args:
        parent: signs its own certificate, which is otherwise self-signed.
        renews: the authority whose key it uses.
    """

    def __init__(
        self,
        directory: Path,
        *,
        has_key_usage: bool = True,
        subject: str = "/CN=Test authority",
        days: int = 2,
        parent: Authority | None = None,
        renews: Authority | None = None,
    ) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.certificate = directory / "authority.pem"
        self._key = directory / "authority.key"
        new_key = "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"
        _openssl(
            "req", "-x509", *(("-key", renews._key) if renews else new_key),
            "-nodes", "-days", str(days), "-subj", subject,
            *(("-CA", parent.certificate, "-CAkey", parent._key) if parent else ()),
            *(("-addext", "keyUsage=keyCertSign") if has_key_usage else ()),
            "-keyout", self._key, "-out", self.certificate,
        )  # fmt: skip

    def issue(self, name: str, *, trusts: Authority | None = None) -> TlsContexts:
        """Returns the TLS contexts of a node with a certificate of this authority."""
        files = self.sign(name, trusts=trusts)
        return load_tls(certificate=files.certificate, key=files.key, authority=files.authority)

    def sign(
        self, name: str, *, trusts: Authority | None = None, password: str = "", days: int = 2
    ) -> Credentials:
        """Writes a new key and a certificate for 127.0.0.1, replacing those of this name."""
        key, request, certificate = (
            self._directory / f"{name}.{kind}" for kind in ("key", "csr", "pem")
        )
        _openssl(
            "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            *(("-passout", f"pass:{password}") if password else ("-nodes",)),
            "-subj", f"/CN={name}", "-keyout", key, "-out", request,
        )  # fmt: skip
        extensions = self._directory / "extensions"
        extensions.write_text("subjectAltName=IP:127.0.0.1\nauthorityKeyIdentifier=keyid\n")
        _openssl(
            "x509", "-req", "-days", str(days), "-CA", self.certificate, "-CAkey", self._key,
            "-CAcreateserial", "-extfile", extensions, "-in", request, "-out", certificate,
        )  # fmt: skip
        trusted = (self if trusts is None else trusts).certificate
        return Credentials(str(certificate), str(key), str(trusted))


def _openssl(*arguments: str | Path) -> None:
    assert OPENSSL is not None, WITHOUT_OPENSSL
    subprocess.run([OPENSSL, *arguments], check=True, capture_output=True)
