"""Enforces network policies between the node's pods, which its bridge plugin does not do.

It knows only what the example uses: one `matchLabels` for each peer, and ports by number.
Start it in the directory with the credentials.
"""

import json
import ssl
import subprocess
import time
from urllib.request import urlopen

TLS = ssl.create_default_context(cafile="ca.crt")
TLS.load_cert_chain("admin.crt", "admin.key")
# The field that lists a rule's peers, and the addresses of the selected pod and of its peer.
DIRECTIONS = {"Ingress": ("from", "daddr", "saddr"), "Egress": ("to", "saddr", "daddr")}


def items(path):
    with urlopen(f"https://127.0.0.1:6443/{path}", context=TLS) as response:
        return json.load(response)["items"]


def selected(selector, objects):
    wanted = selector["matchLabels"].items() if selector else set()
    return [it for it in objects if wanted <= it["metadata"].get("labels", {}).items()]


def addresses(peer, home, pods, namespaces):
    [(kind, selector)] = peer.items()
    if kind == "podSelector":
        names, pods = [home], selected(selector, pods)
    else:
        names = [it["metadata"]["name"] for it in selected(selector, namespaces)]
    found = [it["status"].get("podIP") for it in pods if it["metadata"]["namespace"] in names]
    # nft refuses an empty set.
    return "{" + (", ".join(filter(None, found)) or "0.0.0.0") + "}"


def chain(direction, policies, pods, namespaces):
    field, own, other = DIRECTIONS[direction]
    accepts, drops = ["ct state established,related accept"], []
    for policy in policies:
        spec, scope = policy["spec"], (policy["metadata"]["namespace"], pods, namespaces)
        if direction not in spec["policyTypes"]:
            continue
        subject = f"ip {own} " + addresses({"podSelector": spec["podSelector"]}, *scope)
        drops.append(f"{subject} drop")
        for rule in spec.get(direction.lower(), []):
            peers = [f"ip {other} {addresses(peer, *scope)}" for peer in rule.get(field, [])]
            ports = [f"{it['protocol'].lower()} dport {it['port']}" for it in rule["ports"]]
            accepts += [f"{subject} {a} {b} accept" for a in peers or [""] for b in ports]
    rules = "\n".join(accepts + drops)
    return f"chain {direction} {{\ntype filter hook forward priority 0\n{rules}\n}}\n"


paths = ["apis/networking.k8s.io/v1/networkpolicies", "api/v1/pods", "api/v1/namespaces"]
applied = None
while True:
    objects = [items(path) for path in paths]
    chains = "".join(chain(direction, *objects) for direction in DIRECTIONS)
    if chains != applied:
        script = f"table ip policies\nflush table ip policies\ntable ip policies {{\n{chains}}}\n"
        subprocess.run(["nft", "--file", "-"], input=script, text=True, check=True)
        applied = chains
    time.sleep(1)
