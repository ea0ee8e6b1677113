"""Shell completion. The scripts ask ``caserver completion words -- WORD...`` and so always fit the installed version."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from caserver.cli.frame.flags import Command, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.verbs import VERBS
from caserver.cli.manual.help import pages
from caserver.cli.printers.output import say
from caserver.commands import ROWS

_BASH = """\
# Install with:  caserver completion bash > /etc/bash_completion.d/caserver
_caserver() {
    local cur=${COMP_WORDS[COMP_CWORD]} IFS=$'\\n'
    if [ "$cur" = "=" ]; then cur=; fi
    COMPREPLY=($(compgen -W "$(caserver completion words -- "${COMP_WORDS[@]:1:COMP_CWORD-1}" "$cur" 2>/dev/null)" -- "$cur"))
    if [ ${#COMPREPLY[@]} -eq 0 ]; then COMPREPLY=($(compgen -f -- "$cur")); fi
    case ${COMPREPLY[0]-} in *=) compopt -o nospace 2>/dev/null ;; esac
}
complete -o filenames -F _caserver caserver
"""
_ZSH = """\
#compdef caserver
# Install with:  caserver completion zsh > /usr/local/share/zsh/site-functions/_caserver
_caserver() {
    local -a found
    found=(${(f)"$(caserver completion words -- "${words[@]:1:$((CURRENT-2))}" "${words[CURRENT]}" 2>/dev/null)"})
    if (( ${#found} )); then compadd -Q -S '' -- "${found[@]}"; else _files; fi
}
compdef _caserver caserver
"""
_FISH = """\
# Install with:  caserver completion fish > ~/.config/fish/completions/caserver.fish
function __caserver_complete
    set -l words (commandline -opc)
    caserver completion words -- $words[2..-1] (commandline -ct) 2>/dev/null
end
complete -c caserver -f -a '(__caserver_complete)'
complete -c caserver -n 'not count (__caserver_complete) >/dev/null' -F
"""
_FIRST_WORDS = {row.name.split()[0] for row in ROWS}
_SCRIPTS = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}


def candidates(words: Sequence[str], verbs: Mapping[str, Command]) -> list[str]:
    """Return the possible values of the last word, sorted; empty where a file name or free text belongs."""
    *before, last = words or [""]
    begun = (verbs.get(" ".join(before[:count])) for count in range(len(before), 0, -1))
    command = next(filter(None, begun), None)
    depth = len(before)
    found = [each.split()[depth] for each in verbs if each.split()[:depth] == before and len(each.split()) > depth]
    if command and last.startswith("-"):
        found = _flags(command, before[-1], dashes="--" if last.startswith("--") else "-")
    elif command:
        found = {"completion": list(_SCRIPTS), "help": ["commands", *pages()]}.get(command.words, found)
    return sorted({each for each in found if each.startswith(last)})


def _flags(command: Command, previous: str, *, dashes: str) -> list[str]:
    flags = [flag for _, group in command.flags for flag in group]
    if any(previous.lstrip("-") == flag.name and flag.takes is not Takes.NOTHING for flag in flags):
        return []  # the word is the value of the previous flag
    return [f"{dashes}h", *(f"{dashes}{flag.name}" + ("" if flag.takes is Takes.NOTHING else "=") for flag in flags)]


def _completion(parsed: Parsed, _: Mapping[str, str]) -> None:
    shell, *words = parsed.arguments or [""]
    if shell == "words":
        found = candidates(words, VERBS)
        if len(words) <= 1:  # offer a released spelling only if no name begins like the word
            found = [each for each in found if each in _FIRST_WORDS] or found
        if found:
            say("\n".join(found))
    elif shell in _SCRIPTS and not words:
        say(_SCRIPTS[shell])
    else:
        raise UsageError(f"name one shell: {', '.join(_SCRIPTS)}")


COMMANDS = (
    Command(
        words="completion",
        usage="bash|zsh|fish",
        arguments=Kind.TEXT,
        description="Print the completion script of a shell. The script also fits later versions of caserver.",
        example="caserver completion bash > /etc/bash_completion.d/caserver",
        run=_completion,
    ),
)
