import ssl
import subprocess
import textwrap
import time
from pathlib import Path

import pytest

from cluster.transport.messages import ClaimsRequest, GroupMessages
from cluster.transport.tls import TlsSession, load_tls, read_dates
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority, Credentials
from tests.harness.memory_peers import PeerGroup

pytestmark = pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """The authority of the cluster."""
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def strangers(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """An authority that the cluster does not know."""
    return Authority(tmp_path_factory.mktemp("strangers"))


@pytest.mark.parametrize("days", [2, 36_500])
def test_the_dates_are_those_of_the_first_certificate(authority: Authority, days: int) -> None:
    """Dates after 2049 have another encoding."""
    path = Path(authority.sign("dated", days=days).certificate)
    expired = Path(authority.sign("expired", days=-1).certificate)
    path.write_text(path.read_text() + expired.read_text())
    dates = read_dates(str(path))
    assert dates.first_s == pytest.approx(path.stat().st_mtime, abs=600)
    assert dates.last_s - dates.first_s == pytest.approx(days * 86_400, abs=2)
    times_s = dates.first_s - 1, dates.first_s, dates.last_s + 1
    problems = [dates.problem(int(time_s * 1000)) for time_s in times_s]
    assert problems == ["is not yet valid", "", "has expired"]


@pytest.mark.parametrize("is_trusted", [False, True])
@pytest.mark.parametrize("days", [(3, 5, 7), (5, 3, 7), (7, 5, 3)])
def test_the_issuers_limit_the_dates(
    tmp_path: Path, days: tuple[int, int, int], *, is_trusted: bool
) -> None:
    """The intermediate certificate is either trusted or part of the chain."""
    long_name = f"/O={'o' * 64}/CN={'n' * 64}"  # its length takes two bytes
    root = Authority(tmp_path / "root", subject=long_name, days=days[0])
    middle = Authority(tmp_path / "middle", subject="/CN=middle", days=days[1], parent=root)
    unrelated = Authority(tmp_path / "unrelated", subject="/CN=unrelated", days=1)
    files = middle.sign("node", trusts=root, days=days[2])
    append(files.authority, unrelated)
    append(files.authority if is_trusted else files.certificate, middle)
    assert_valid_for(files, days=3)


@pytest.mark.parametrize(
    ("subject", "label"),
    [("/CN=a", ""), ("/CN=A", ""), ("/CN=a", "TRUSTED "), ("/CN=a", "X509 ")],
)
def test_a_renewed_authority_replaces_the_old_one(
    tmp_path: Path, subject: str, label: str
) -> None:
    """Names are equal even if they differ in case, or in their type of string."""
    old = Authority(tmp_path / "old", subject="/CN=a", days=1)
    new = Authority(tmp_path / "new", subject=subject, days=5, renews=old)
    files = old.sign("node", days=7)
    append(files.authority, new, label)
    assert_valid_for(files, days=5)


@pytest.mark.parametrize("days", [1, 9])
def test_an_authority_with_the_same_name_and_another_key_is_ignored(
    tmp_path: Path, days: int
) -> None:
    root = Authority(tmp_path / "root", days=9)
    middle = Authority(tmp_path / "middle", subject="/CN=middle", days=5, parent=root)
    files = middle.sign("node", trusts=root, days=7)
    append(files.certificate, middle)
    other = Authority(tmp_path / "other", subject="/CN=middle", days=days, parent=root)
    append(files.authority, other)
    assert_valid_for(files, days=5)


def test_a_root_outlasts_the_former_root_that_has_signed_it_too(tmp_path: Path) -> None:
    former = Authority(tmp_path / "former", subject="/CN=former", days=1)
    root = Authority(tmp_path / "root", days=5)
    files = root.sign("node", days=7)
    append(files.authority, former)
    append(files.authority, Authority(tmp_path / "crossed", days=9, parent=former, renews=root))
    assert_valid_for(files, days=5)


@pytest.mark.parametrize("is_trusted", [False, True])
@pytest.mark.parametrize(("after_days", "days"), [(0, 1), (4, 5)])
def test_the_first_issuer_decides_until_it_expires(
    tmp_path: Path, is_trusted: bool, after_days: int, days: int
) -> None:
    former = Authority(tmp_path / "former", subject="/CN=former", days=1)
    root = Authority(tmp_path / "root", days=5)
    new = Authority(tmp_path / "new", subject="/CN=middle", days=9, parent=root)
    old = Authority(tmp_path / "old", subject="/CN=middle", days=3, parent=former, renews=new)
    files = new.sign("node", trusts=root, days=7)
    append(files.authority, former)
    for middle in (old, new):
        append(files.authority if is_trusted else files.certificate, middle)
    assert_valid_for(files, days=days, after_days=after_days)


def test_an_issuer_that_is_not_yet_valid_does_not_hide_a_valid_one(tmp_path: Path) -> None:
    root = Authority(tmp_path / "root", days=5)
    old = Authority(tmp_path / "old", subject="/CN=middle", days=3, parent=root)
    new = Authority(tmp_path / "new", subject="/CN=middle", days=9, parent=root, renews=old)
    files = old.sign("node", trusts=root, days=7)
    now_s = read_dates(files.certificate).first_s
    # Older versions of `openssl req` cannot set the first date, so this edits the certificate.
    first_s = read_dates(str(new.certificate)).first_s
    dates = [time.strftime("%y%m%d%H%M%SZ", time.gmtime(it)) for it in (first_s, now_s + 86_400)]
    encoded = ssl.PEM_cert_to_DER_cert(new.certificate.read_text())
    edited = encoded.replace(dates[0].encode(), dates[1].encode())
    assert edited != encoded
    new.certificate.write_text(ssl.DER_cert_to_PEM_cert(edited))
    for middle in (new, old):
        append(files.authority, middle)
    verify = [str(OPENSSL), "verify", "-CAfile", files.authority, files.certificate]
    subprocess.run(verify, check=True, capture_output=True)
    now_ms = int(now_s * 1000)
    assert not read_dates(files.certificate, files.authority, now_ms=now_ms).problem(now_ms)


def test_authorities_may_sign_each_other(tmp_path: Path) -> None:
    first, second = (Authority(tmp_path / it, subject=f"/CN={it}", days=5) for it in "ab")
    files = first.sign("node", days=7)
    append(
        files.authority, Authority(tmp_path / "c", subject="/CN=a", parent=second, renews=first)
    )
    append(
        files.authority, Authority(tmp_path / "d", subject="/CN=b", parent=first, renews=second)
    )
    assert_valid_for(files, days=5)


def test_a_certificate_in_a_comment_is_ignored(tmp_path: Path) -> None:
    authority = Authority(tmp_path, days=9)
    old = Path(authority.sign("node", days=1).certificate).read_text()
    files = authority.sign("node", days=5)
    path = Path(files.certificate)
    path.write_text(textwrap.indent(old, "# ") + path.read_text())
    assert_valid_for(files, days=5)


def append(path: str, authority: Authority, label: str = "") -> None:
    with open(path, "a") as file:
        file.write(authority.certificate.read_text().replace(" CERT", f" {label}CERT"))


def assert_valid_for(files: Credentials, *, days: int, after_days: int = 0) -> None:
    """Also checks that OpenSSL rejects the certificate from the same second on."""
    now_s = read_dates(files.certificate).first_s + after_days * 86_400
    dates = read_dates(files.certificate, files.authority, now_ms=int(now_s * 1000))
    assert dates.last_s - dates.first_s == pytest.approx(days * 86_400, abs=600)
    verify = [str(OPENSSL), "verify", "-CAfile", files.authority, "-untrusted", files.certificate]
    for late_s in (-1, 1):
        at = ["-attime", str(int(dates.last_s + late_s)), files.certificate]
        verdict = subprocess.run([*verify, *at], check=False, capture_output=True)
        assert (verdict.returncode == 0) == (late_s < 0)


def shake(client: TlsSession, server: TlsSession) -> None:
    """Carry bytes between two sessions until neither has any."""
    while client.has_output or server.has_output:
        server.receive(client.take())
        client.receive(server.take())


def test_plain_bytes_cross_and_are_not_seen_on_the_way(authority: Authority) -> None:
    contexts = authority.issue("node")
    client = contexts.start(is_outgoing=True)
    server = contexts.start(is_outgoing=False)
    client.send(b"before")
    assert not client.is_established
    shake(client, server)
    assert client.is_established and server.is_established
    client.send(b"a secret word")
    sent = client.take()
    assert b"secret" not in sent
    assert server.receive(sent) == b"a secret word"


def test_both_sides_refuse_a_foreign_authority(
    authority: Authority, strangers: Authority, tmp_path: Path
) -> None:
    ours = authority.issue("ours")
    theirs = strangers.issue("theirs", trusts=authority)
    client = theirs.start(is_outgoing=True)
    server = ours.start(is_outgoing=False)
    shake(client, server)
    assert "certificate verify failed" in server.failure and client.failure
    client = ours.start(is_outgoing=True)
    server = strangers.issue("server").start(is_outgoing=False)
    shake(client, server)
    assert "certificate verify failed: self" in client.failure  # "self-signed certificate ..."


def test_an_encrypted_key_is_refused_by_name_and_without_a_prompt(authority: Authority) -> None:
    files = authority.sign("locked", password="secret")
    with pytest.raises(OSError, match=r"locked\.key are not .* unencrypted key"):
        load_tls(certificate=files.certificate, key=files.key, authority=files.authority)


def test_garbage_fails_the_session_by_name(authority: Authority) -> None:
    server = authority.issue("garbage").start(is_outgoing=False)
    assert server.receive(b"GET / HTTP/1.1\r\n\r\n") == b""
    assert server.failure
    assert server.receive(b"more") == b""
    server.send(b"nothing")


def test_a_link_over_tls_carries_messages(authority: Authority) -> None:
    group = PeerGroup(0)
    first, second = (group.add(tls=authority.issue(name)) for name in ("first", "second"))
    packet = bytes(2 << 20)
    assert first.peers.send(second.endpoint, GroupMessages(packet))
    assert first.peers.send(second.endpoint, ClaimsRequest(2))
    group.run()
    assert [message for _, message in second.received] == [
        GroupMessages(packet),
        ClaimsRequest(2),
    ]
    assert second.links[0].send(ClaimsRequest(3))
    group.advance(30.0)
    assert first.received == [(second.identity.node, ClaimsRequest(3))]
    assert first.down == second.down == []


def test_links_with_and_without_tls_do_not_mix(authority: Authority, strangers: Authority) -> None:
    group = PeerGroup(1)
    (plain,) = group.nodes
    first, second = (group.add(tls=authority.issue(f"mixed{i}")) for i in range(2))
    foreign = group.add(tls=strangers.issue("mixed", trusts=authority))
    first.peers.send(second.endpoint, ClaimsRequest(1))
    foreign.peers.send(second.endpoint, ClaimsRequest(1))
    plain.peers.send(second.endpoint, ClaimsRequest(2))
    second.peers.send(plain.endpoint, ClaimsRequest(3))
    group.advance(6.0)
    assert [m for _, m in second.received] == [ClaimsRequest(1)] and plain.received == []
    assert second.peers.statistics().refused["tls"] >= 2
    assert plain.peers.statistics().refused["magic"] >= 1
    assert first.links[0].is_up


def test_a_client_without_a_certificate_is_refused(authority: Authority) -> None:
    context = ssl.create_default_context(cafile=authority.certificate)
    context.check_hostname = False
    client = TlsSession(context)
    server = authority.issue("strict").start(is_outgoing=False)
    shake(client, server)
    assert server.failure and not server.is_established
