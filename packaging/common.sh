# Shared by the maintainer scripts, and copied into them: postrm runs without the package's files.
readonly HOME_DIR=/opt/novacron SCRATCH=/opt/novacron/.installing

# Prints the IDs of the processes that run a program below a directory, except those of containers.
processes_in() {
    for file in $(grep -lsz "^$HOME_DIR/" /proc/[0-9]*/cmdline); do
        process=${file%/cmdline}
        program=$(head -zn 1 "$file" 2>/dev/null | tr -d '\0')
        case $program in "$1"/*) ;; *) continue ;; esac
        # A process whose root directory cannot be checked counts.
        if [ ! -e "$process/root/" ] || [ "$process/root$HOME_DIR" -ef $HOME_DIR ]; then
            printf ' %s' "${process#/proc/}"
        fi
    done
}

# Succeeds if a service is set up to run from an environment that matches a pattern.
is_current() {
    for link in "$HOME_DIR"/current/*; do
        # shellcheck disable=SC2254
        case $(readlink "$link") in $1) return 0 ;; esac
    done
    return 1
}

is_managed_by_playbooks() {
    is_current '*/environment'
}
