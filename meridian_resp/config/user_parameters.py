"""The rows of the table in `parameters.py` that define users."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from meridian_resp.config.choices import NewChannels
from meridian_resp.config.parameter import Change, Section, choice, integer, path, row
from meridian_resp.config.tls_parameters import TlsParameters
from meridian_resp.config.user_files import NO_USERS, Users, UsersType
from meridian_resp.config.users import DEFAULT_USER, RuleParser, User
from meridian_resp.config.values import INT64_MAX, SecretType


@attrs.define(eq=False, kw_only=True)
class UserParameters(TlsParameters):
    requirepass: bytes = row(
        "requirepass", SecretType(), b"", Section.SECURITY,
        "Password of the user default, for AUTH or HELLO; none is needed if empty.",
    )
    user: Users = row(
        "user", UsersType(RuleParser()), NO_USERS, Section.SECURITY,
        "A user: one line for each, or in TOML one text of a list. Rules for the user default"
        " replace requirepass. ACL SETUSER changes users at run time.",
        change=Change.NEVER, visible=False,
    )
    aclfile: str = path(
        "aclfile", "", Section.SECURITY,
        "File with the users, instead of the option user; for ACL LOAD and ACL SAVE. With a"
        " redis.conf it is relative to dir, if that is given.",
    )
    acl_pubsub_default: NewChannels = choice(
        "acl-pubsub-default", NewChannels.NONE, Section.SECURITY,
        "Whether new users may use all channels, or none.",
    )
    acllog_max_len: int = integer(
        "acllog-max-len", 128, 0, INT64_MAX, Section.SECURITY, "Entries that ACL LOG keeps.",
    )

    @property
    def default_user(self) -> User:
        """The user of new connections."""
        return self.user.get(DEFAULT_USER) or User().with_password(self.requirepass)

    @property
    def all_users(self) -> Users:
        """`user` lacks the user default as long as only `requirepass` defines it."""
        return {**self.user, DEFAULT_USER: self.default_user}

    @property
    def rule_parser(self) -> RuleParser:
        return RuleParser(self.acl_pubsub_default is NewChannels.ALL)
