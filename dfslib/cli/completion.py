"""`dfs completion`: print a shell script that gets its completions from `dfs --complete`."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation

_BASH: Final = r"""# Completion of dfs for bash.
_dfs() {
    mapfile -t COMPREPLY < <("$1" --complete bash "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    [[ ${#COMPREPLY[@]} != 1 || ${COMPREPLY[0]} == *[/=] ]] && compopt -o nospace
    return 0
}
complete -o filenames -F _dfs dfs dfs.py
"""
_ZSH: Final = r"""#compdef dfs dfs.py
# Completion of dfs for zsh.
_dfs() {
    local -a found
    found=("${(@f)$("${(Q)words[1]}" --complete zsh "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    compadd -S '' -- "${(@M)found:#*[/=]}"
    compadd -- "${(@)${(@)found:#*[/=]}:#}"
}
if [[ $funcstack[1] == _dfs ]]; then _dfs; else compdef _dfs dfs dfs.py; fi
"""
_FISH: Final = r"""# Completion of dfs for fish.
function __dfs_complete
    set -l before (commandline -opc)
    set -l word (commandline -ct)
    $before[1] --complete fish $before[2..-1] "$word" 2>/dev/null
end
complete -c dfs -f -a '(__dfs_complete)'
complete -c dfs.py -f -a '(__dfs_complete)'
"""
_SCRIPTS: Final = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("shell", choices=tuple(_SCRIPTS), metavar="bash|zsh|fish")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    invocation.write(_SCRIPTS[args.shell].encode())


COMMAND = Command(
    examples="""\
  source <(dfs completion bash)             in ~/.bashrc
  source <(dfs completion zsh)              in ~/.zshrc, after compinit
  dfs completion fish | source              in ~/.config/fish/config.fish

The script completes commands, options, local files and DFS paths. make install installs the scripts for all three
shells.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
