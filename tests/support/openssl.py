"""CAs and certificates as people make them with the `openssl` program."""

import subprocess

from tests.support.programs import require_tool

P256 = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")


def request(directory, name, *options, key=P256, subject=""):
    """Run `openssl req -x509`, which writes NAME.pem and, if it makes a key, NAME-key.pem."""
    directory.mkdir(exist_ok=True)
    output = ("-keyout", f"{name}-key.pem") if "-newkey" in key else ()
    subprocess.run(
        [require_tool("openssl"), "req", "-x509", *key, "-nodes", "-subj", f"/CN={subject or name}",
         *output, "-out", f"{name}.pem", *options],
        cwd=directory, check=True, capture_output=True, timeout=60,
    )  # fmt: skip
    return directory / f"{name}.pem"


def signed_by(name):
    return ("-CA", f"{name}.pem", "-CAkey", f"{name}-key.pem")
