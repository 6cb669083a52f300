# Follows a procedure of the manual as its reader would, on a terminal of each machine.
#
# - In a `console` block, `HOST,HOST# COMMAND` is a command, and the lines below it must follow each
#   other in its output. `…` stands for any text, or alone for any lines. See also `generalize`.
# - A command must succeed, unless the page shows an error of quorumctl or a finding of `doctor`.
# - Only in a step that begins with "Wait until" is a command repeated.
# - `editor` enters the YAML that was last shown or printed.

# The keys of agent tokens and the IDs of join tokens in this run, by those that the page shows.
declare -A real_keys=()
QUESTION='(\[y/N\]|to continue:) '

# section PAGE HEADING: prints a section without the indentation of its steps, and with our hosts.
section() {
    sed -n "/^###* $2\$/,/^##/p" "$here/../../docs/$1" |
        sed -E -e 's/^   //; s/\bq([1-5])\b/web\1/g; s/\bapp1\b/web4/g; s/\b(app2|ops1)\b/web5/g' \
            -e 's/\bd1\b/web6/g; s/\bd2\b/web7/g; s/\bd3\b/web8/g' \
            -e 's/^(voter|member)#/web1,web2,web3#/; s/^other#/web2,web3#/' \
            -e "s/\b10\.0\.0\./$NET.1/g" | grep .
}

# recipe PAGE FIRST_LINE: prints the code block that begins with this comment.
recipe() { sed -n "\\|^# $2\$|,/^\`\`\`/p" "$here/../../docs/$1" | grep -v '^```'; }

# on_disk MACHINE PATH: prints where this host has a file of the machine.
on_disk() { echo "$RUN/$1/root$2"; }

with_real_keys() {
    local text=$1 key
    for key in "${!real_keys[@]}"; do text=${text//"$key"/${real_keys[$key]}}; done
    printf '%s\n' "$text"
}

# follow_page PAGE HEADING
follow_page() {
    local text lines line step='' block='' typed='' expected=() yaml='' output
    text=$(section "$@")
    prints '^```console' echo "$text"
    mapfile -t lines <<<"$text"

    for line in "${lines[@]}"; do
        if [[ -n $typed && $line =~ ^(\`\`\`|[a-z0-9,]+#\ ) ]]; then
            perform "${typed%%#*}" "${typed#*# }" "${expected[@]}"
            typed='' expected=()
        fi
        case $block:$line in
            :[1-9].\ *) step=${line#*. } ;;
            ':```yaml') block=yaml yaml='' ;;
            *':```'*) block=${line#'```'} ;;
            yaml:*) yaml+=${yaml:+$'\n'}$(with_real_keys "$line") ;;
            console:*) if [ -z "$typed" ]; then typed=$line; else expected+=("$line"); fi ;;
        esac
    done
    shown "\"$2\" works as $1 shows it"
}

# perform HOSTS COMMAND LINE...
perform() {
    local name words
    read -ra words <<<"$2"
    for name in ${1//,/ }; do
        if [ "${words[0]}" = editor ]; then
            enter_yaml "$name" "${words[1]}"
        elif [ "${words[0]}" = scp ]; then
            copy_between "$name" "${words[@]: -2}"
        elif [[ $step == 'Wait until '* ]]; then
            until_so 30 "$2 prints what is shown" types "$name" "${@:2}"
        else
            types "$name" "${@:2}" || failed "$name# $2: $output"
        fi
    done
    [[ $2 != 'quorumd agent-token '* ]] || yaml=$(sed 1d <<<"$output")
}

# copy_between MACHINE [HOST:]PATH [HOST:]DIRECTORY: stands for scp, which the machines lack.
copy_between() {
    local from=$2 to=$3
    [[ $from == *:* ]] || from=$1:$from
    [[ $to == *:* ]] || to=$1:$to
    [[ $to != *: ]] || to+=.
    inside "${from%:*}" tar --create -C /home -C "$(dirname "${from#*:}")" "$(basename "${from#*:}")" |
        inside "${to%:*}" tar --extract --no-same-owner -C /home -C "${to#*:}"
}

# enter_yaml MACHINE FILE: a single line replaces the first one with its key. More lines are appended.
enter_yaml() {
    if [[ $yaml == *$'\n'* ]]; then
        inside "$1" tee -a "$2" <<<"$yaml" >/dev/null
    else
        inside "$1" sed -i "0,/^${yaml%%:*}:.*/s//$yaml/" "$2"
        inside "$1" grep -qxF "$yaml" "$2"
    fi
}

# types MACHINE COMMAND LINE...: succeeds if the command prints these lines. Sets `output`.
types() {
    local page reply result=success wanted=success
    page=$(printf '%s\n' "${@:3}")
    reply=$(sed -nE "s#.*$QUESTION##p" <<<"$page")
    output=$(printf %s "${reply:+$reply$'\n'}" |
        inside "$1" env --chdir=/home TERM=dumb no_proxy='*' \
            script --echo=never -qec "$(with_real_keys "$2")" /dev/null |
        sed -E "s#$QUESTION#&$reply\n#; s/\r+\$//; s/[^\n]*\r//g; s/\x1b\[K//g") || result=failure
    [[ $page != quorumctl:* && $page != *'  why: '* ]] || wanted=failure
    [ $result = $wanted ] || mismatch "expected $wanted: $output" || return

    case $2 in
        'quorumd agent-token '*) real_keys[$3]=${output%%$'\n'*} ;;
        'quorumctl token list') real_keys[${4%% *}]=$(awk 'NR == 2 { print $1 }' <<<"$output") ;;
    esac
    has_lines "$(with_real_keys "$page")" "$output"
}

# has_lines LINES OUTPUT
has_lines() {
    local line newline=$'\n' pattern=$'\n'
    while read -r line; do
        if [ "$line" = … ]; then pattern+="(.*$newline)?"; else pattern+=${line//…/[^$newline]*}$newline; fi
    done < <(generalize <<<"$1" | sed -E 's/[][\.*^$+?(){}|]/\\&/g')
    [[ $newline$(generalize <<<"$2")$newline =~ $pattern ]] || mismatch "expected:$newline$1${newline}found:$newline$2"
}

# Replaces what differs from run to run, and drops the spacing.
generalize() {
    sed -E -e 's/ +/ /g; s/^ | $//g; /^$/d' \
        -e 's/\b(revision|epoch|term|index|applied|from) [0-9]+( of [0-9]+)?/\1 NUMBER/g' \
        -e 's/\b[0-9a-f]{12,16}\b/ID/g; s/(^authority:|^web.|trusting) [-_[:alnum:]]{43}/\1 CA/' \
        -e 's/[-0-9]{10}T[-:0-9]{8}Z/TIME/g; s/\b([0-9]+ ?(ms|min|m|s) ?)+\b/DURATION/g' \
        -e 's/[0-9.]+ ([KMGT]i)?B\b/SIZE/g; s/ [0-9]+ SIZE/ LAG SIZE/' \
        -e 's/ [0-9]+\.[0-9]+\.[0-9]+(\+[^ ,]*)?([ ,])/ VERSION\2/'
}
