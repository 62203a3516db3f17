"""The certificate of a resuming gateway's listener."""

import ssl

import pytest

from raftkv.gateway.tls import ListenerTls
from tests.support.cluster.tls import make_certificates


@pytest.fixture(autouse=True)
def _certificates(tmp_path, monkeypatch):
    monkeypatch.chdir(make_certificates(tmp_path))


def test_a_ca_makes_client_certificates_required():
    assert ListenerTls("node1.pem", "node1-key.pem").context.verify_mode is ssl.CERT_NONE
    context = ListenerTls("node1.pem", "node1-key.pem", "ca.pem").context
    assert (context.verify_mode, len(context.get_ca_certs())) == (ssl.CERT_REQUIRED, 1)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (("node1.pem", "node2-key.pem"), "--listen-key: node2-key.pem is not the key"),
        (("ada.pem", "ada-key.pem"), "--listen-cert: ada.pem fails verification"),
        (("node1.pem", "node1-key.pem", "ca-key.pem"), "--listen-ca: ca-key.pem contains no cert"),
    ],
)
def test_a_wrong_file_is_named_with_its_option(files, message):
    with pytest.raises(ValueError, match=message):
        ListenerTls(*files)


def test_new_files_take_effect_once_they_match(tmp_path):
    tls = ListenerTls("node1.pem", "node1-key.pem")
    first = tls.context
    tls.reload()
    (tmp_path / "node2-key.pem").replace("node1-key.pem")
    tls.reload()
    assert (tls.context, tls.refusal) == (first, "")
    tls.reload()
    assert tls.context is first
    assert "is not the key" in tls.refusal
    (tmp_path / "node2.pem").replace("node1.pem")
    tls.reload()
    assert tls.context is not first
    assert not tls.refusal


def test_a_damaged_certificate_changes_nothing(tmp_path):
    tls = ListenerTls("node1.pem", "node1-key.pem")
    first, path = tls.context, tmp_path / "node1.pem"
    path.write_bytes(path.read_bytes()[:100])
    tls.reload(at_once=True)
    assert tls.context is first
    assert "is damaged" in tls.refusal


def test_the_coming_expiry_is_logged_once_a_day(caplog):
    tls = ListenerTls("node1.pem", "node1-key.pem")
    for hours_left in (1000, 47, 46, 22):
        tls.warn_of_expiry(tls.chain[0].ends_s - hours_left * 3600)
    assert caplog.messages == [
        f"the certificate node1.pem expires in {hours} hours: replace the file"
        for hours in (47, 22)
    ]
