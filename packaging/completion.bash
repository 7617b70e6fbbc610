eval "$(novacron completion bash 2>/dev/null)"
