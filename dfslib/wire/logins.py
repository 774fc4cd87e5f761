"""JSON bodies with which users log in. tokens.py has the answers that describe a login."""

from __future__ import annotations

import msgspec


class _Secret(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    def __repr__(self) -> str:
        return f"<{type(self).__name__}>"  # keeps passwords out of logs and tracebacks


class LoginWish(_Secret, frozen=True, kw_only=True):
    """How a new login is delivered. With `cookie` it is a browser's cookie, and otherwise a token with this `name`."""

    name: str = ""
    cookie: bool = False


class PasswordLogin(LoginWish, frozen=True, kw_only=True):
    """Log in with a user's name and password. With the `device` of an earlier login, guesses cannot block it."""

    user: str
    password: str
    device: str = ""


class LinkRequest(_Secret, frozen=True, kw_only=True):
    """`link` is the secret in a link to set a password: what follows `#password=`."""

    link: str


class NewPassword(_Secret, frozen=True, kw_only=True):
    """Set a password, with either the secret of a `link`, or the `user` and the `old_password`.

    `device` is as in a login.
    """

    password: str
    link: str = ""
    user: str = ""
    old_password: str = ""
    device: str = ""


class UserNameBody(msgspec.Struct, frozen=True):
    """The user that a link is for."""

    user: str


class PasswordSetBody(UserNameBody, frozen=True):
    """The user that a new password is for, and the `device` to send with later logins."""

    device: str


class OidcStartBody(msgspec.Struct, frozen=True):
    """A login at the OIDC provider. The browser goes to `url`, and returns to the page with `state` and a code.

    The page keeps `verifier` meanwhile.
    """

    url: str
    state: str
    verifier: str


class OidcLogin(LoginWish, frozen=True, kw_only=True):
    """Finish a login at the OIDC provider. With the secret of a `link`, the identity is connected to that user."""

    code: str
    verifier: str
    link: str = ""


class Approval(_Secret, frozen=True, kw_only=True):
    """Make the token that a waiting `dfs login` has chosen a login of the caller.

    `request` is from the URL that the command printed, and `code` is the number that it printed.
    """

    request: str
    code: str
    name: str = ""
