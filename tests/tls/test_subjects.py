"""The spellings of a subject that ``coord user add --certificate`` accepts."""

from __future__ import annotations

import subprocess

import pytest

from coord.model.errors import BadArgumentsError
from coord.model.subjects import normalized
from coord.tls.certificates import load_certificates, subject_of


def openssl(command, *arguments):
    words = ["openssl", *command.split(), *arguments]
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    "subject",
    [
        "/O=Acme/CN=kafka/emailAddress=ops\\+zk@acme.example",
        f"/emailAddress={'a' * 126}@b",
        "/C=DE/L=München/street=Weg 1/CN=Zoë",
        "/DC=org/UID=7/serialNumber=12 AB/dnQualifier=q",
        '/O=A, B; "C" <D>/OU=  team #1  /CN=DOMAIN\\\\41',
    ],
)
def test_a_subject_printed_by_openssl_normalizes_to_the_certificates_subject(tmp_path, subject):
    file = tmp_path / "tls.crt"
    files = ("-keyout", tmp_path / "tls.key", "-out", file)
    openssl("req -x509 -newkey ed25519 -nodes -utf8 -subj", subject, *files)
    printed = openssl("x509 -noout -subject -nameopt RFC2253 -in", file)
    proven = subject_of(load_certificates(file)[0])

    assert normalized(printed.removeprefix("subject=").removesuffix("\n")) == proven
    assert normalized(proven) == proven
    # Python's cryptography writes an OID with a text value.
    assert normalized(load_certificates(file)[0].subject.rfc4514_string()) == proven


@pytest.mark.parametrize(
    "subject", ["title=Dr,CN=a", "2.5.4.12=Dr", r"CN=\FF", r"CN=\1B", "CN=a=b"]
)
def test_a_subject_that_cannot_be_converted_is_refused_with_a_remedy(subject):
    with pytest.raises(BadArgumentsError, match="coord user whoami"):
        normalized(subject)
