"""A certificate authority from `quorate tls`, whose revocation list OpenSSL maintains."""

import ssl
from dataclasses import dataclass
from pathlib import Path

from deploy_checks.tools import output

from .programs import QUORATE
from .server import Server
from .testbed import Testbed

OPENSSL_CONFIG = """
[ca]
default_ca = authority
[authority]
certificate = {directory}/ca.pem
private_key = {directory}/authority.pem
database = {directory}/index
crlnumber = {directory}/number
default_md = sha256
default_crl_days = 1
"""


@dataclass(frozen=True)
class Identity:
    ca: Path
    certificate: Path
    key: Path

    def flags(self) -> list[str]:
        return [f"--tls-ca={self.ca}", f"--tls-cert={self.certificate}", f"--tls-key={self.key}"]

    def client_flags(self, member: Server) -> list[str]:
        return [f"--endpoint=https://{member.address('client')}", *self.flags()]

    def context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.certificate, self.key)
        return context


class Authority:
    def __init__(self, bed: Testbed) -> None:
        self._directory = bed.new_path("tls")
        self._directory.mkdir()
        self._config = self._directory / "openssl.cnf"
        self.file = self._directory / "authority.pem"
        self.crl = self._directory / "crl.pem"
        output(QUORATE, "tls", "init", "--dir", self._directory)
        self._config.write_text(OPENSSL_CONFIG.format(directory=self._directory))
        (self._directory / "index").touch()
        (self._directory / "number").write_text("01\n")
        self._publish_crl()

    def issue(self, name: str, *flags: str) -> Identity:
        output(QUORATE, "tls", "issue", name, "--authority", self.file, "--dir", self._directory, *flags)
        return Identity(self._directory / "ca.pem", self._directory / f"{name}.pem", self._directory / f"{name}-key.pem")

    def revoke(self, *identities: Identity) -> None:
        for identity in identities:
            output("openssl", "ca", "-config", self._config, "-revoke", identity.certificate)
        self._publish_crl()

    def _publish_crl(self) -> None:
        draft = self.crl.with_suffix(".new")
        output("openssl", "ca", "-config", self._config, "-gencrl", "-out", draft)
        draft.replace(self.crl)
