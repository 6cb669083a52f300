# Follows a procedure of the manual as its reader would, on a terminal of each machine.
#
# In a `console` block, `HOST# COMMAND` is a command, and the lines below it must be in its output.
# `…` stands for any text, and a revision for any other. The command must succeed, unless the page
# shows an error of quorumctl. `editor` enters the YAML that was last shown or printed.

# The keys of agent tokens in this run, by the keys that the page shows.
declare -A real_keys=()

# section PAGE HEADING: prints a section without the indentation of its steps, and with our hosts.
section() {
    sed -n "/^## $2\$/,/^## /p" "$here/../../docs/$1" |
        sed -E 's/^   //; s/\bq([123])\b/web\1/g; s/\bapp1\b/web4/g; s/\bapp2\b/web5/g' | grep .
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
    local text lines line block='' typed='' expected=() yaml='' output
    text=$(section "$@")
    prints '^```console' echo "$text"
    mapfile -t lines <<<"$text"

    for line in "${lines[@]}"; do
        if [[ -n $typed && $line =~ ^(\`\`\`|[a-z0-9]+#\ ) ]]; then
            perform "${typed%%#*}" "${typed#*# }" "${expected[@]}"
            typed='' expected=()
        fi
        case $block:$line in
            ':```yaml') block=yaml yaml='' ;;
            *':```'*) block=${line#'```'} ;;
            yaml:*) yaml+=${yaml:+$'\n'}$(with_real_keys "$line") ;;
            console:*) if [ -z "$typed" ]; then typed=$line; else expected+=("$line"); fi ;;
        esac
    done
    shown "\"$2\" works as $1 shows it"
}

# perform HOST COMMAND LINE...
perform() {
    local name words
    read -ra words <<<"$2"
    for name in ${1/voter/web1 web2 web3}; do
        case $2 in
            'editor '*) enter_yaml "$name" "${words[1]}" ;;
            'scp '*) cp "$(on_disk "$name" "/home/${words[1]}")" "$(on_disk "${words[2]%:}" /home)" ;;
            # The reader waits for this output.
            'quorumctl agents'* | 'systemctl status '*) until_so 30 "$2 prints what is shown" types "$name" "${@:2}" ;;
            *) types "$name" "${@:2}" || failed "$name# $2: $output" ;;
        esac
    done
    [[ $2 != 'quorumd agent-token '* ]] || yaml=$(sed 1d <<<"$output")
}

# enter_yaml MACHINE FILE: a list of keys replaces that of the first rule, and other text is appended.
enter_yaml() {
    if [[ $yaml =~ ^\ *keys: ]]; then
        inside "$1" sed -i "0,/^ *keys:.*/s//$yaml/" "$2"
    else
        inside "$1" tee -a "$2" <<<"$yaml" >/dev/null
    fi
}

# types MACHINE COMMAND LINE...: succeeds if the command prints these lines. Sets `output`.
types() {
    local line pattern result=success wanted=success
    output=$(inside "$1" env --chdir=/home TERM=dumb script -qec "$2" /dev/null | tr -d '\r') ||
        result=failure
    [[ ${3:-} != quorumctl:* ]] || wanted=failure
    [ $result = $wanted ] || mismatch "expected $wanted: $output" || return

    [[ $2 != 'quorumd agent-token '* ]] || real_keys[$3]=${output%%$'\n'*}
    for line in "${@:3}"; do
        pattern=$(with_real_keys "$line" |
            sed -E 's/[][\.*^$+?(){}|]/\\&/g; s/…/.*/g; s/ +/ +/g; s/^(revision \+)[0-9]+/\1[0-9]+/')
        prints "^$pattern\$" printf '%s\n' "$output" || return
    done
}
