"""Builds the programs that call the libraries for Go and Node."""

import shutil
import subprocess
from pathlib import Path

HERE = Path(__file__).resolve().parent
GO_CLIENT = "scale_client_go"
NODE_CLIENT = "scale_client_node/client.mjs"


def build(programs: Path, interfaces: set[str]) -> None:
    """Puts them beside the other programs, from the current sources."""
    if "go" in interfaces:
        go = ["go", "build", "-buildvcs=false", "-o", str(programs / GO_CLIENT)]
        subprocess.run(go, cwd=HERE, check=True)

    if "node" in interfaces:
        folder = (programs / NODE_CLIENT).parent
        shutil.rmtree(folder, ignore_errors=True)
        subprocess.run([HERE.parents[1] / "packaging/build-npm", folder], check=True)
        npm = ["npm", "install", "--silent", "--offline", "--prefix=."]
        subprocess.run([*npm, *map(str, folder.glob("*.tgz"))], cwd=folder, check=True)
        shutil.copy(HERE / "client.mjs", folder)
