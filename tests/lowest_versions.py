"""Print pip constraints that pin every dependency in pyproject.toml to its declared lower bound."""

import re
import sys
import tomllib
from pathlib import Path


def constraints():
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
    pins = set()
    for group in (project["dependencies"], *project["optional-dependencies"].values()):
        for requirement in group:
            if not requirement.startswith(f"{project['name']}["):
                match = re.match(r"([\w.-]+)(?:\[.*\])?>=([\w.]+)", requirement)
                assert match, f"{requirement} has no lower bound"
                pins.add(f"{match[1]}=={match[2]}")
    return sorted(pins)


if __name__ == "__main__":
    sys.stdout.write("\n".join(constraints()) + "\n")
