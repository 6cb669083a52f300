# shellcheck shell=bash
# Runs the numbered steps of a page, and compares what they print with what the page shows.
#
# On the page, `...` stands for any text, and a word with a digit for any word. A command without
# output only has to succeed. A command runs again only if its step tells the reader to repeat it.
# A YAML block is an edit of the file that its first line names, and comes before the step's commands.

# The keys of agent tokens in this run, by those that the page shows.
declare -A real_keys=()

# step_text PAGE HEADING NUMBER
step_text() {
    awk -v heading="## $2" -v number="$3." '
        /^#/ { in_section = $0 == heading }
        /^[^ ]/ { in_step = in_section && $1 == number }
        in_step { print substr($0, 4) }' "$1"
}

# blocks LANGUAGE: prints the content of the input's code blocks in that language.
blocks() {
    awk -v language="$1" '/^```/ { inside = substr($0, 4) == language; next } inside'
}

# matches SHOWN PRINTED
matches() {
    local pattern
    pattern=$(tr -s ' \n' ' ' <<<" $1" | sed -E 's/[][\\.*^$+?(){}|]/\\&/g
        s/[^ ]*[0-9][^ ]*/[^ ]+/g; s/ ?(\\\.){3} ?/.*/g')
    [[ -z $1 || $(tr -s ' \n' ' ' <<<" $2") =~ ^$pattern$ ]]
}

# prints COMMAND SHOWN: runs the command in this shell, so that `cd` and variables last.
prints() {
    local status=0 expected=0
    [[ ! $2 =~ terminated\ with\ exit\ code\ ([0-9]+) ]] || expected=${BASH_REMATCH[1]}
    eval "$1" &>~/printed || status=$?
    cat ~/printed
    [ $status = "$expected" ] && matches "$2" "$(<~/printed)"
}

# learn_keys SHOWN PRINTED: remembers the real keys, if a command shows nothing but keys.
learn_keys() {
    local shown printed index
    [[ $1 =~ ^([-_[:alnum:]]{43}[[:space:]])+$ ]] || return 0
    read -ra shown <<<"$1"
    read -ra printed <<<"$2"
    for index in "${!shown[@]}"; do
        real_keys[${shown[index]}]=${printed[index]}
    done
}

# edit: enters the input's settings into the files that its comments name, as a reader would. An
# entry of a list replaces the entry with the same `name` or `target`. Other lists are replaced.
edit() {
    local text key file files
    text=$(cat)
    for key in "${!real_keys[@]}"; do
        text=${text//"$key"/${real_keys[$key]}}
    done

    mapfile -t files < <(sed -n 's/^# //p' <<<"$text")
    for file in "${files[@]}"; do
        awk -v file="$file" '/^# / { inside = $2 == file } inside' <<<"$text" >~/settings.yaml
        [ -e "$file" ] || echo '{}' >"$file"
        # shellcheck disable=SC2016 # The variables are jq's.
        yq --yaml-output --slurp '
            def id: .name // .target;
            def enter($new):
                if type == "object" then
                    reduce ($new | keys_unsorted[]) as $key (.; .[$key] |= enter($new[$key]))
                elif type == "array" and ($new[0] | type) == "object" then
                    map(select(id | IN($new[] | id) | not)) + $new
                else $new end;
            .[1] as $new | .[0] | enter($new)' "$file" ~/settings.yaml >~/edited.yaml
        mv ~/edited.yaml "$file"
    done
}

# follow_step PAGE HEADING NUMBER
follow_step() {
    local text settings line index commands=() shown=()
    text=$(step_text "$@")
    while IFS= read -r line; do
        if [[ $line == '$ '* ]]; then
            commands+=("${line#$ }") shown+=('')
        elif [[ ${commands[-1]} == *\\ ]]; then
            commands[-1]+=$'\n'$line
        else
            shown[-1]+=$line$'\n'
        fi
    done < <(blocks console <<<"$text")
    settings=$(blocks yaml <<<"$text")
    [[ ${#commands[@]} -gt 0 || $settings ]] || fail "step $3 of \"$2\" has no command or edit"

    tee --append ~/followed <<<"$settings"
    edit <<<"$settings"

    for index in "${!commands[@]}"; do
        echo "\$ ${commands[index]}" | tee --append ~/followed
        if [[ $text == *[Rr]epeat*until* ]]; then
            eventually prints "${commands[index]}" "${shown[index]}"
            cat ~/printed
        else
            prints "${commands[index]}" "${shown[index]}" ||
                fail "step $3 of \"$2\" should succeed, and print: ${shown[index]}"
        fi
        learn_keys "${shown[index]}" "$(<~/printed)"
    done
}

# check_all_followed PAGE
check_all_followed() {
    ! grep -oP '^ *\K\$ .*' "$1" | grep -vxFf ~/followed || fail "these commands have never run"
    ! sed 's/^   //' "$1" | blocks yaml | grep -vxFf ~/followed || fail "these edits were never made"
}
