"""Users in configuration files and ACL files."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.errors import RewriteError, StartError
from meridian_resp.config.loading import load
from meridian_resp.config.rewrite import rewrite
from meridian_resp.config.settings import Settings
from meridian_resp.config.users import RuleError, RuleParser, User

TEXTS = st.text("ab*()\"'\\#|~é\udcff", max_size=4)
RULES = st.builds(str.__add__, st.sampled_from(["~", "%R~", "%W~", "&", "+get|", "-", ">"]), TEXTS)
RULES |= st.builds(str.__add__, st.sampled_from("+-"), st.sampled_from(["a", "a|b", "@c"]))
SELECTORS = st.lists(RULES, max_size=3).map(lambda rules: f"({' '.join(rules)})")


def loaded(directory: Path, text: str, name: str = "redis.conf") -> Settings:
    (directory / name).write_text(text)
    return load([str(directory / name)])


def user(rules: str) -> User:
    return RuleParser().apply(RuleParser().new_user(), rules.split())


@given(st.lists(RULES | SELECTORS | st.sampled_from(["on", "nopass", "reset", "+@all"])))
def test_a_user_is_the_same_after_it_was_written_and_read(rules: list[str]) -> None:
    made = RuleParser().new_user()
    for rule in rules:
        with suppress(RuleError):
            made = RuleParser().apply(made, [rule])
    for parser in (RuleParser(), RuleParser(has_all_channels=True)):
        assert parser.apply(parser.new_user(), " ".join(made.rules()).split(" ")) == made


def test_a_user_accepts_each_of_its_passwords() -> None:
    assert [user("on >a >b >c <c").accepts(one) for one in (b"a", b"b", b"c", b"")] == [1, 1, 0, 0]
    assert user("on >a nopass").accepts(b"anything")
    assert not any(user(rules).accepts(b"a") for rules in ("on", ">a", "nopass", "on nopass >b"))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("redis.conf", "user alice on >a +get\nuser user on\nacl-pubsub-default allchannels\n"),
        ("a.toml", 'user = ["alice on >a +get", "user on"]\nacl_pubsub_default = "allchannels"\n'),
    ],
)
def test_users_survive_config_rewrite(tmp_path: Path, name: str, text: str) -> None:
    settings = loaded(tmp_path, text, name)
    assert settings.user == {"alice": user("on >a +get &*"), "user": user("on &*")}
    settings.change([(b"acl-pubsub-default", b"resetchannels")])
    for users in (settings.user, {"b\udcff": user('~\\" (%R~a\\* +set)'), "c": User()}, {}):
        settings.change_users(users)
        rewrite(settings)
        assert load([str(tmp_path / name)]).user == users


def test_rules_in_a_further_text_of_a_toml_list_are_not_a_user(tmp_path: Path) -> None:
    settings = loaded(tmp_path, 'user = ["alice on +@all", "-flushall -keys"]', "a.toml")
    assert settings.user == {"alice": user("on +@all -flushall -keys")}
    with pytest.raises(StartError):
        loaded(tmp_path, 'user = ["alice on +@all", "-flushall -keys", "bob on"]', "a.toml")


@pytest.mark.parametrize("sign", "+-~%&<>#!(")
def test_a_name_that_begins_like_a_rule_is_written_to_toml(tmp_path: Path, sign: str) -> None:
    settings = loaded(tmp_path, "", "a.toml")
    users = {"!a": user("on +@all"), f"{sign}get": user("on -keys"), "bob": user("on +@all")}
    settings.change_users(users)
    rewrite(settings)
    assert load([str(tmp_path / "a.toml")]).user == users


@pytest.mark.parametrize("users", ['[["-a on +@all"], "-flushall -keys"]', '[[["a on"]]]', "[[]]"])
def test_invalid_inner_lists_of_users_are_refused(tmp_path: Path, users: str) -> None:
    with pytest.raises(StartError):
        loaded(tmp_path, f"user = {users}", "a.toml")


def test_config_rewrite_refuses_to_define_an_included_user_again(tmp_path: Path) -> None:
    (tmp_path / "more.conf").write_text("user bob on\n")
    settings = loaded(tmp_path, f"user alice on\ninclude {tmp_path}/more.conf\n")
    for users in ({**settings.user, "bob": user("off")}, {"alice": user("on")}):
        settings.change_users(users)
        with pytest.raises(RewriteError):
            rewrite(settings)


def test_requirepass_changes_only_the_password_of_the_default_user(tmp_path: Path) -> None:
    settings = loaded(tmp_path, "user default on nopass +get\n")
    for _ in range(2):
        settings.change([(b"requirepass", b"a")])
        assert settings.default_user == user("on >a +get")
        settings.change_users({"default": user("on nopass +get")})


def test_an_acl_file_leaves_requirepass_in_force_and_is_not_rewritten(tmp_path: Path) -> None:
    (tmp_path / "users.acl").write_text("user alice on\n")
    text = f"dir {tmp_path}\naclfile users.acl\nrequirepass a\n"
    settings = loaded(tmp_path, text)
    assert settings.all_users == {"alice": user("on"), "default": user("on >a ~* &* +@all")}
    rewrite(settings)
    assert (tmp_path / "redis.conf").read_text() == text


@pytest.mark.parametrize("saved", [">old", "nopass"])
def test_config_rewrite_refuses_a_password_that_the_acl_file_would_replace(
    tmp_path: Path, saved: str
) -> None:
    (tmp_path / "users.acl").write_text(f"user default on {saved}\n")
    settings = loaded(tmp_path, f"dir {tmp_path}\naclfile users.acl\n")
    settings.change([(b"requirepass", b"new")])
    with pytest.raises(RewriteError, match="ACL SAVE"):
        rewrite(settings)
    (tmp_path / "users.acl").write_text("user default on >new\n")
    rewrite(settings)
    assert load([str(tmp_path / "redis.conf")]).default_user == settings.default_user


@pytest.mark.parametrize(
    ("text", "acl", "problem"),
    [
        ("user a on\nuser a off", "", "Duplicate user"),
        ("user a on (>secret", "", "Unmatched parenthesis"),
        ("user a on ~* ~b", "", "the rule ~b of the user a"),
        ("user a #secret", "", "password hash"),
        ("user a on\naclfile users.acl", "", "not by both"),
        ("aclfile missing.acl", "", "No such file"),
        ("aclfile users.acl", "user a on secret", "users.acl:1: Syntax error"),
        ("aclfile users.acl\nrequirepass secret", "user default on nopass", "has no effect"),
        ("cluster-enabled yes\nprotected-mode no\nuser default off nopass", "", "cluster-secret"),
        (
            "cluster-enabled yes\nprotected-mode no\naclfile users.acl",
            "user default on nopass ~* +@read",
            "cluster-secret",
        ),
    ],
)
def test_mistakes_stop_the_start(tmp_path: Path, text: str, acl: str, problem: str) -> None:
    (tmp_path / "users.acl").write_text(acl)
    with pytest.raises(StartError, match=problem) as refused:
        loaded(tmp_path, f"dir {tmp_path}\n{text}\n")
    assert "secret" not in str(refused.value).replace("cluster-secret", "")


@pytest.mark.parametrize(
    ("rules", "left"),
    [("+get -get", ""), ("+@all -get +get", "+@all"), ("+get -set -del +ping +get", "+ping +get")],
)
def test_a_user_is_rewritten_after_a_rule_was_taken_back(
    tmp_path: Path, rules: str, left: str
) -> None:
    settings = loaded(tmp_path, "")
    settings.change_users({"alice": user(rules)})
    rewrite(settings)
    assert load([str(tmp_path / "redis.conf")]).user == {"alice": user(left)}
