# shellcheck shell=bash
# Runs the numbered steps of a page, and compares what they print with what the page shows.
#
# On the page, `...` stands for any text, and a word with a digit for any word. A command without
# output only has to succeed. A command runs again only if its step tells the reader to repeat it.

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

# follow_step PAGE HEADING NUMBER
follow_step() {
    local text line index commands=() shown=()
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
    ((${#commands[@]})) || fail "step $3 of \"$2\" has no command"

    for index in "${!commands[@]}"; do
        echo "\$ ${commands[index]}" | tee --append ~/followed
        if [[ $text == *[Rr]epeat*until* ]]; then
            eventually prints "${commands[index]}" "${shown[index]}"
            cat ~/printed
        else
            prints "${commands[index]}" "${shown[index]}" ||
                fail "step $3 of \"$2\" should succeed, and print: ${shown[index]}"
        fi
    done
}

# check_all_followed PAGE
check_all_followed() {
    ! grep -oP '^ *\K\$ .*' "$1" | grep -vxFf ~/followed || fail "these commands have never run"
}
