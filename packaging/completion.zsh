#compdef novacron
local script
script=$(novacron completion zsh 2>/dev/null) && eval "$script" && _novacron "$@"
