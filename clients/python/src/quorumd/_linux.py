"""Says on other systems that the package needs Linux.

On macOS the import works, so that programs can be checked and tested with mocks there.
"""

import os

NEEDS_LINUX = "quorumd needs Linux: use containers, as in examples/compose/README.md of quorumd"

if not hasattr(os, "register_at_fork"):
    raise ImportError(NEEDS_LINUX)
