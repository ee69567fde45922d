"""Restrict who may act as a remote worker or set up a webhook, because both receive decrypted job data.

The setting `decrypt_role` names the role that a user needs to see decrypted data. Without these checks, other users
could get around that setting.
"""

from __future__ import annotations

from relet.operations.operation import Invocation
from relet.operations.perform import Forbidden
from relet.operations.visitor import WORKER_SCOPE, names_worker_scope


def check_worker_access(call: Invocation) -> None:
    """Raise Forbidden if the caller must not receive the decrypted job arguments that remote workers get.

    The caller needs either a role that may see decrypted values, or a token that was created for a remote worker.
    """
    if _hides_values(call) and not names_worker_scope(call.visitor.scopes):
        raise Forbidden(
            "You are not allowed to act as a remote worker or to create a token for one. Remote workers receive "
            f"decrypted arguments, but {_restriction(call)}. Nothing was done. Use a token that names the scope "
            f"{WORKER_SCOPE} explicitly. The scope * is not enough. Create such a token on the server with: "
            f"relet tokens add NAME --role operator --scope {WORKER_SCOPE} --scope turns.queue.QUEUE"
        )


def check_webhook_access(call: Invocation) -> None:
    """Raise Forbidden if the caller may not see decrypted job data, and so may not set up webhooks.

    A webhook would send that data to a URL of the caller's choice.
    """
    if _hides_values(call):
        raise Forbidden(
            f"Webhooks send decrypted arguments, results and errors, and {_restriction(call)}. Nothing was done. "
            "Add or change the webhook on the server with: relet webhooks add URL --event EVENT"
        )


def _hides_values(call: Invocation) -> bool:
    """Return whether encrypted job data must be hidden from the caller.

    It is never hidden from the command line or the Python API, because those callers have the encryption keys anyway.
    """
    encryption = call.store.encryption
    if encryption is None or not encryption.key_ids or call.visitor.via in ("cli", "python"):
        return False
    return not call.visitor.may_decrypt(call.app.settings.decrypt_role)


def _restriction(call: Invocation) -> str:
    return (
        f"decrypt_role={call.app.settings.decrypt_role} hides decrypted values from the role {call.visitor.role.word}"
    )
