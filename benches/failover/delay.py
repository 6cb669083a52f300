"""delay.py FROM TO SECONDS: repeats each frame that arrives at one interface on another, later.

Not every kernel has netem. Prints a line when it is ready.
"""

import select
import socket
import sys
import time
from collections import deque

ETH_P_ALL = 3
SOL_PACKET = 263
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23


def open_interface(name: str, protocol: int) -> socket.socket:
    interface = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    # A veth device leaves checksums and segmentation undone, and this header says so.
    interface.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    interface.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    interface.bind((name, protocol))
    return interface


def main() -> None:
    source = open_interface(sys.argv[1], ETH_P_ALL)
    target = open_interface(sys.argv[2], 0)
    delay = float(sys.argv[3])
    print("ready", flush=True)

    frames: deque[tuple[float, bytes]] = deque()
    while True:
        wait = max(0, frames[0][0] - time.monotonic()) if frames else None
        if wait == 0:
            target.send(frames.popleft()[1])
        elif select.select([source], [], [], wait)[0]:
            frames.append((time.monotonic() + delay, source.recv(1 << 17)))


main()
