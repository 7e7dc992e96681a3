# Offers names from the cluster. Fails if the word at the cursor is not a name.
_capstan_names() {
    local output
    local -a names
    output=$(${~words[1]} __complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null </dev/null) || return
    names=(${(f)output})
    names=(${names//\\/\\\\})
    names=(${names//:/\\:})
    names=(${names/$'\t'/:})
    compset -P 1 '--*='
    _describe -V name names
    return 0
}
