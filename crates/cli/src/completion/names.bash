# Offers names from the cluster. Fails if the word at the cursor is not a name.
_capstan_names() {
    local line=${COMP_LINE:0:COMP_POINT} words names name word
    # COMP_WORDS is also split at colons, which addresses have. Without -r, read handles backslashes.
    read -a words <<<"$line"
    [[ $line == *[^\\][[:space:]] ]] && words+=("")
    names=$("$1" __complete "${words[@]:1}" 2>/dev/null </dev/null) || return
    word=${words[${#words[@]} - 1]#--*=}
    COMPREPLY=()
    while IFS=$'\t' read -r name _; do
        # Bash replaces only the part of the word behind its last colon.
        [[ $word == *:* && $COMP_WORDBREAKS == *:* ]] && name=${name#"${word%:*}:"}
        [[ $name ]] && printf -v name %q "$name" && COMPREPLY+=("$name")
    done <<<"$names"
    compopt +o default +o bashdefault 2>/dev/null
    return 0
}
