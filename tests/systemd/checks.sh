# The checks that all parts use. `selftest` tests them.
#
# A probe is a command that observes a machine. A probe that fails has observed nothing, so it must
# fail the check, even if the check expects that something is absent. Two rules follow:
#
# - Never negate a probe. Use `is_not`, `lacks`, `fails_with` or `exits`.
# - Bash ignores `set -e` in everything that a condition calls, which includes these checks. A probe
#   with several commands therefore joins them with `&&`, or ends each with `|| return`.

# failed REASON: ends the part. In a subshell such as $(...), `exit` ends only that subshell, so the
# file carries the failure to `end_if_failed`.
failed() {
    printf '%s\n' "$*" >>"$RUN/failure"
    exit 1
}
end_if_failed() { [ ! -e "$RUN/failure" ] || exit 1; }
set -Eeuo pipefail
trap 'failed "status $? in $(call_stack)"' ERR

call_stack() {
    local depth
    for ((depth = 1; depth < ${#FUNCNAME[@]}; depth++)); do
        printf '%s (%s:%s) ' "${FUNCNAME[depth]}" "${BASH_SOURCE[depth]##*/}" "${BASH_LINENO[depth - 1]}"
    done
}

# shown PROPERTY: reports what the preceding checks have shown.
shown() {
    end_if_failed
    printf '%4ss ok: %s\n' "$SECONDS" "$*"
}

# until_so SECONDS WHAT COMMAND...: repeats COMMAND until it succeeds. WHAT says what it waits for.
until_so() {
    local end=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >"$RUN/attempt" 2>&1; do
        [ "$SECONDS" -lt "$end" ] ||
            failed "timed out, waiting until $what"$'\n'"$(tail -n 20 "$RUN/attempt")"
        sleep 0.1
    done
}

mismatch() {
    printf '%s\n' "$*" >&2
    return 1
}

# is VALUE PROBE: succeeds if the shell code PROBE succeeds, and prints this value.
is() {
    local found
    found=$(eval "$2") || mismatch "$2: failed with status $?" || return
    [ "$found" = "$1" ] || mismatch "$2: expected \"$1\", found \"$found\""
}

# is_not VALUE PROBE: succeeds if PROBE succeeds, and prints another value that is not empty.
is_not() {
    local found
    found=$(eval "$2") || mismatch "$2: failed with status $?" || return
    [[ -n $found && $found != "$1" ]] || mismatch "$2: expected another value than \"$found\""
}

# at_least NUMBER PROBE: succeeds if PROBE succeeds, and prints this number or a higher one.
at_least() {
    local found
    found=$(eval "$2") || mismatch "$2: failed with status $?" || return
    [ "$found" -ge "$1" ] || mismatch "$2: expected at least $1, found \"$found\""
}

# A grep for which finding nothing is a result. It still fails on a missing file or a bad pattern.
matches() { grep "$@" || [ $? = 1 ]; }

# prints PATTERN COMMAND...: succeeds if the command succeeds, and a line of its output matches.
prints() {
    local found
    found=$("${@:2}" 2>&1) || mismatch "${*:2}: failed with status $?: $found" || return
    grep -qE -- "$1" <<<"$found" || mismatch "${*:2}: expected \"$1\" in: $found"
}

# lacks PATTERN COMMAND...: succeeds if the command succeeds, and no line of its output matches.
lacks() {
    local found
    found=$("${@:2}" 2>&1) || mismatch "${*:2}: failed with status $?: $found" || return
    found=$(matches -nE -- "$1" <<<"$found") || return
    [ -z "$found" ] || mismatch "${*:2}: did not expect: $found"
}

# fails_with PATTERN COMMAND...: succeeds if the command fails, and a line of its output matches.
# Status 1 alone would prove nothing, because `inside` also returns it if the machine is gone.
fails_with() {
    local found
    if found=$("${@:2}" 2>&1); then
        mismatch "${*:2}: expected a failure, but it succeeded: $found"
    else
        grep -qE -- "$1" <<<"$found" || mismatch "${*:2}: expected \"$1\" in: $found"
    fi
}

# exits STATUS COMMAND...: fails unless the command ends with this status. Sets `output`.
exits() {
    local status=0
    output=$("${@:2}" 2>&1) || status=$?
    [ "$status" = "$1" ] || failed "${*:2} ended with status $status, and not $1: $output"
}
