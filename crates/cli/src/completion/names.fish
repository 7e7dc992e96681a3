# Reads names from the cluster. Fails if the word at the cursor is not a name.
function __fish_capstan_read_names
    set -l words (commandline -opc)
    set -l word (commandline -ct | string unescape)
    command -q -- $words[1]; or return
    set -g __fish_capstan_names (command $words[1] __complete $words[2..] "$word" 2>/dev/null </dev/null)
end

set -l names -c capstan -n __fish_capstan_read_names -f -k -a '(string join \n -- $__fish_capstan_names)'
complete $names
for option in context type request process guid node replaces without cell
    complete $names -r -l $option
end
