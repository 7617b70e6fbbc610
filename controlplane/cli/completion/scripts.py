"""Implements `novacron completion`, which prints the completion script for a shell.

A script only passes the command line to ``novacron __complete``, so a saved one stays valid after
an upgrade. It never evaluates the response, which contains names that other users chose.
"""

from __future__ import annotations

import click

from controlplane.cli.core.invocation import Invocation, pass_invocation

# bash splits COMP_WORDS at = and :, so it gets the raw line. It replaces only $2, the last piece.
_BASH = r"""
_novacron() {
    local program=novacron kind typed word rest
    [[ $1 == */novacron ]] && program=${1/#\~/$HOME}
    COMPREPLY=()
    {
        IFS=$'\t' read -r kind typed
        while IFS=$'\t' read -r word rest; do
            printf -v rest %q "_${word:${#typed}}"
            COMPREPLY+=("$2${rest#_}")
        done
    } < <("$program" __complete "${COMP_LINE:0:COMP_POINT}" 2>/dev/null </dev/null)
    [[ $kind != files ]] || compopt -o default
}
complete -F _novacron novacron
"""
_ZSH = r"""
#compdef novacron
_novacron() {
    local program=novacron
    local -a lines
    [[ $words[1] == */novacron ]] && program=${words[1]/#\~/$HOME}
    lines=(${(f)"$($program __complete "${words[1,CURRENT-1]} $PREFIX" 2>/dev/null </dev/null)"})
    if [[ $lines[1] == files* ]]; then
        compset -P '--*='
        _files
    else
        lines=(${${lines[2,-1]//:/\\:}/$'\t'/:})
        _describe novacron lines
    fi
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _novacron "$@"
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
    compdef _novacron novacron
fi
"""
_FISH = r"""
function __novacron_complete
    set -l program (commandline -opc)[1]
    string match -q '*/novacron' -- $program; or set program novacron
    set program (string replace -r '^~' $HOME -- $program)
    set -l lines ($program __complete (commandline -pc | string collect) 2>/dev/null </dev/null)
    if string match -q 'files*' -- "$lines[1]"
        complete --do-complete "__novacron_files "(commandline -ct)
    else
        string join \n -- $lines[2..]
    end
end
complete --command novacron --no-files --arguments '(__novacron_complete)'
"""
SCRIPTS = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}


@click.command()
@click.argument("shell", type=click.Choice(list(SCRIPTS)))
@pass_invocation
def completion(invocation: Invocation, shell: str) -> None:
    """Print a shell completion script.

    The Tab key then completes commands, options, and the names of VMs, nodes and other objects. To
    enable it, add one line to your shell's startup file:

    \b
    ~/.bashrc                   eval "$(novacron completion bash)"
    ~/.zshrc                    eval "$(novacron completion zsh)"
    ~/.config/fish/config.fish  novacron completion fish | source
    """
    invocation.terminal.print(SCRIPTS[shell].strip())
