"""What the client returns: frozen dataclasses with the fields of the HTTP API.

Keys and names are `str`, in which bytes that are not UTF-8 appear as in `os.fsdecode`. Values are
`bytes`. Sets of words that a newer daemon may extend, such as roles, are plain `str`.
"""

from ._admin import *  # noqa: F403
from ._coordination import *  # noqa: F403
from ._keys import *  # noqa: F403
