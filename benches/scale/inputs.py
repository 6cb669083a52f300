"""Draws keys and values that resemble the configuration of applications."""

import base64
import json
from random import Random

WORDS = ["api", "billing", "cache", "db", "eu-west", "feature_flags", "mail", "pool", "tls", "v2"]
PHRASES = ["Grüße aus Köln", "設定を更新", 'say "no"', "a\\b", "50% & more", "key: value # note"]


class Inputs:
    """The same seed gives the same inputs. No name is drawn twice."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._drawn = 0

    def name(self) -> str:
        """Returns a name that is also a valid file name."""
        self._drawn += 1
        return f"{self._random.choice(WORDS)}.{self._random.getrandbits(16):x}-{self._drawn}"

    def key(self, prefix: str) -> str:
        folders = self._random.choices(WORDS, k=self._random.randint(0, 4))
        return prefix + "/".join([*folders, self.name()])

    def value(self) -> str:
        """Most values are short, and a few have some kilobytes."""
        random = self._random
        match random.choices(["flag", "number", "address", "text", "json", "pem"], [4] * 5 + [1]):
            case ["flag"]:
                return random.choice(["true", "false", "no", "null", ""])
            case ["number"]:
                return str(round(random.lognormvariate(4, 3), random.choice([None, 2])))
            case ["address"]:
                return f"10.{random.randrange(256)}.0.{random.randrange(256)}:8443"
            case ["text"]:
                return " ".join(random.choices(PHRASES + WORDS, k=random.randint(1, 12)))
            case ["json"]:
                fields = {self.name(): random.random() for _ in range(random.randint(1, 12))}
                return json.dumps(fields, indent=random.choice([None, 2]))
            case _:
                body = base64.encodebytes(random.randbytes(random.randint(500, 3_000))).decode()
                return f"-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n"

    def pairs(self, prefix: str, count: int) -> dict[str, str]:
        return {self.key(prefix): self.value() for _ in range(count)}
