"""Login by link, password and certificate, and the end of a session."""

from pathlib import Path

from console.accounts import AccountsCluster
from console.web import Reply, Web, web_of
from harness.cluster import started
from harness.wait import wait_for

SESSION, STATUS = "/api/v1/session", "/api/v1/status"
REQUIRED, FAILED = (401, "CW-CONSOLE-LOGIN-REQUIRED"), (401, "CW-CONSOLE-LOGIN-FAILED")


def by_password(web: Web, user: str, password: str) -> Reply:
    return web.post("/api/v1/login", {"user": user, "password": password})


def by_link(cluster: AccountsCluster, user: str) -> Web:
    web = web_of(cluster)
    assert web.log_in(cluster.link(user)).json()["user"] == user
    assert web.get(STATUS).status == 200
    return web


def test_a_link_works_once_and_on_one_node(secure: AccountsCluster) -> None:
    web, link = web_of(secure), secure.link("monitor")
    assert link.startswith(f"{web.origin}/ui#")
    assert [web.json(SESSION)[field] for field in ("authenticated", "version", "node")] == [False, None, None]
    assert web_of(secure, 2).log_in(link).error == FAILED
    attributes = web.log_in(link).headers["Set-Cookie"].split("; ")[1:]
    assert set(attributes) == {"HttpOnly", "Secure", "SameSite=Strict", "Path=/"}
    assert [web.json(SESSION)[field] for field in ("method", "may_monitor", "may_operate")] == ["link", True, False]
    assert web_of(secure).log_in(link).error == FAILED


def test_logout_ends_the_session_on_the_node(secure: AccountsCluster) -> None:
    web = by_link(secure, "monitor")
    cookie = web.cookie
    assert web.post("/api/v1/logout", {}).json()["authenticated"] is False
    assert web.get(STATUS, {"Cookie": cookie}).error == REQUIRED


def test_secrets_are_not_accepted_in_plaintext(secure: AccountsCluster) -> None:
    plaintext, link = Web(f"http://{secure.http_address(1)}"), secure.link("root")
    for reply in (plaintext.log_in(link), by_password(plaintext, "root", "any")):
        assert reply.error == (403, "CW-CONSOLE-NEEDS-TLS")
    assert web_of(secure).log_in(link).error == FAILED
    plaintext.cookie = by_link(secure, "root").cookie.removeprefix("__Host-")
    assert plaintext.get(STATUS).error == REQUIRED


def test_a_session_ends_with_its_password(secure: AccountsCluster) -> None:
    secure.add_account("paula", "monitor")
    secure.set_password("paula", "first-secret")
    web = web_of(secure)
    assert by_password(web, "paula", "first-secret").json()["method"] == "password"
    assert web.get(STATUS).status == 200
    secure.set_password("paula", "second-secret")
    assert web.get(STATUS).error == REQUIRED
    assert by_password(web, "paula", "first-secret").error == FAILED
    for log in ("node1.log", "node1/audit.log"):
        assert "-secret" not in (secure.directory / log).read_text()


def test_wrong_passwords_cause_a_pause(secure: AccountsCluster) -> None:
    web = web_of(secure)
    assert by_password(web, "absent", "wrong").error == FAILED
    wait_for("a pause", lambda: by_password(web, "absent", "wrong").error == (429, "CW-CONSOLE-TOO-SOON"))


def test_a_revocation_ends_sessions_and_links(secure: AccountsCluster) -> None:
    secure.add_account("rita", "monitor")
    web, unused = by_link(secure, "rita"), secure.link("rita")
    secure.ask("cert", "revoke", "rita")
    assert web.get(STATUS).error == REQUIRED
    assert web.log_in(unused).error == FAILED


def test_a_session_follows_its_users_rights_and_ends_with_the_user(secure: AccountsCluster) -> None:
    secure.add_account("dora", "monitor")
    web = by_link(secure, "dora")
    secure.ask("user", "revoke", "dora", "dora")
    assert web.get(STATUS).error == (403, "CW-AUTH-DENIED")
    secure.ask("user", "delete", "dora")
    secure.ask("user", "create", "dora")
    assert web.get(STATUS).error == REQUIRED


def test_login_needs_no_quorum(tmp_path: Path) -> None:
    cluster = AccountsCluster(tmp_path)
    with started(cluster):
        # The level `required` demands a login even while auth is off.
        assert web_of(cluster).get(STATUS).error == REQUIRED
        cluster.ask("config", "set", "auth", "on")
        cluster.set_password("root", "secret")
        cluster.stop(1)
        cluster.stop(2)
        clients = {
            "link": web_of(cluster, 3),
            "password": web_of(cluster, 3),
            "certificate": web_of(cluster, 3, "root"),
        }
        clients["link"].log_in(cluster.link("root"))
        by_password(clients["password"], "root", "secret")
        for method, web in clients.items():
            assert (web.json(SESSION)["method"], web.get(STATUS).status) == (method, 200)
