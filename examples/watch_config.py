#!/usr/bin/env python3
"""A service follows its configuration while it runs. It begins with the current settings, then
receives each change, even if the daemon restarts. After a long outage, it skips to the newest.

    pip install ./clients/python
    QUORUMD_SOCKET=/run/quorumd/quorumd.sock examples/watch_config.py config/
"""

import sys

import quorumd

prefix = sys.argv[1] if len(sys.argv) > 1 else "config/"
try:
    for settings in quorumd.Client(retry_for=30).mirror(prefix):
        note = " (may be outdated)" if settings.stale else ""
        print(f"revision {settings.revision}: {settings.values}{note}", flush=True)
except quorumd.Error as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    pass
