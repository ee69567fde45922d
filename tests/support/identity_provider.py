"""A local OpenID Connect provider that signs in ann@example.com without asking."""

import json
import secrets
import socket
import time
from urllib.parse import parse_qsl, urlencode

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.receiver import Receiver, status


class IdentityProvider(Receiver):
    """Issues tokens that are as large as those of corporate providers. The claim `groups` needs its scope."""

    def __init__(self, groups: list[str]) -> None:
        super().__init__(self._answer)
        self.issuer = f"http://127.0.0.1:{self.port}"
        self.groups = groups
        self._key = rsa.generate_private_key(65537, 2048)
        self._authorization: dict[str, str] = {}

    def _answer(self, connection: socket.socket, index: int) -> None:
        path, _, query = self.received[index].path.partition("?")
        if path == "/authorize":
            self._authorization = asked = dict(parse_qsl(query))
            grant = urlencode({"code": "granted", "state": asked["state"]})
            reply = status(302, f"location: {asked['redirect_uri']}?{grant}")
        else:
            document = {"/keys": self._keys, "/token": self._tokens}.get(path, self._discovery)()
            reply = status(200, "content-type: application/json", "connection: close", text=json.dumps(document))
        reply(connection, index)

    def _discovery(self) -> object:
        return {
            "issuer": self.issuer,
            "authorization_endpoint": f"{self.issuer}/authorize",
            "token_endpoint": f"{self.issuer}/token",
            "jwks_uri": f"{self.issuer}/keys",
        }

    def _keys(self) -> object:
        return {"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(self._key.public_key(), as_dict=True)]}

    def _tokens(self) -> object:
        claims = {
            "iss": self.issuer,
            "aud": self._authorization["client_id"],
            "exp": int(time.time()) + 3600,
            "sub": "4711",
            "email": "ann@example.com",
            "groups": self.groups if "groups" in self._authorization["scope"].split() else [],
        }
        return {
            "token_type": "Bearer",
            "expires_in": 3600,
            "id_token": jwt.encode(claims, self._key, "RS256"),
            "access_token": secrets.token_urlsafe(2000),
            "refresh_token": secrets.token_urlsafe(500),
        }
