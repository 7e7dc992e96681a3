# shellcheck shell=bash
# The checks of script/lint, one function for each. checks.sh sources this file.

check_lock() {
  cargo_here metadata --locked --format-version 1 >/dev/null
  cargo_fuzzer metadata --locked --format-version 1 >/dev/null
}

check_features() {
  local quick all release
  quick=$(features_of)
  all=$(features_of --workspace)
  release=$(features_of --edges no-dev)
  grep -q simulation <<<"$quick" || die "the tests lack the feature simulation"
  ! grep simulation <<<"$release" || die "release builds have the feature simulation"
  ! grep -vFx "$all" <<<"$quick" ||
    die "--workspace compiles these crates again with more features; add those to sim-tests/seeds/Cargo.toml"

  local member
  for member in $(cargo_here tree --workspace --depth 0 --prefix none | awk 'NF { print $1 }'); do
    grep -q "^$member.opt-level = " "$ROOT/Cargo.toml" || die "say in Cargo.toml whether the profile dev optimises $member"
  done
}

# Prints each crate that cargo builds with these options, and its features.
features_of() {
  cargo_here tree --color never --prefix none --format '{p} [{f}]' "$@" | sed 's/ (.*) / /; s/ (\*)$//' | sort --unique
}

check_fmt() {
  cargo_here fmt --all --check
  cargo_fuzzer fmt --check
}

check_scripts() {
  INSTALLS_ALL=1 require "to check the scripts" shellcheck pyflakes3 mypy
  local scripts
  mapfile -t scripts < <(cd "$ROOT" && grep -rlIE --exclude-dir={target,.git} --exclude='*.md' '^(#!/.*sh|# shellcheck shell=bash)$' .)
  (cd "$ROOT" && shellcheck --external-sources "${scripts[@]}")

  mapfile -t scripts < <(find "$ROOT"/{examples,node/tests/installed,tools} -name target -prune -o -name '*.py' -print)
  pyflakes3 "${scripts[@]}"
  # Their libraries are optional, and so may be missing.
  mypy --cache-dir /dev/null --strict --ignore-missing-imports --allow-untyped-decorators "${scripts[@]}"

  ensure_oidc_provider || skip "needs npm"
  (cd "$CACHE/tools/oidc-provider" && npm run --silent lint)
}

# Debian's packages belong to its own Python, which may not be the first in PATH.
check_links() {
  /usr/bin/python3 -c 'import markdown_it' 2>/dev/null || install_packages "to check the links" python3-markdown-it ||
    skip "needs the package python3-markdown-it"
  /usr/bin/python3 "$ROOT/tools/check-links.py"
}

check_deny() {
  use_cargo_deny
  deny_all licenses bans sources
}

check_advisories() {
  use_cargo_deny
  (cd "$ROOT" && timeout 10m cargo-deny --log-level off fetch db) >/dev/null 2>&1 ||
    skip "cannot fetch the advisory database"
  deny_all advisories
}

# Runs these checks of cargo-deny on both workspaces.
deny_all() {
  local manifest
  for manifest in "$ROOT/Cargo.toml" "$ROOT/tools/fuzz/fuzzer/Cargo.toml"; do
    echo "$manifest: $*"
    cargo-deny --manifest-path "$manifest" --workspace --log-level error check --config "$ROOT/deny.toml" "$@"
  done
}

# `fuzz` lints the workspace of the fuzzer, because its compiler flags mean another build of all crates.
check_clippy() {
  cargo_here clippy --workspace --all-targets -- -D warnings
  # `--all-targets` omits those with `test = false`.
  cargo_here clippy --workspace --test '*' -- -D warnings
}

# These pages are for people who work on the crates, so they have private items, and links to them.
# `--examples` selects the features of the tests, whose dependencies `clippy` has checked.
check_docs() {
  export RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links"
  cargo_here doc --workspace --no-deps --document-private-items --lib --bins --examples
}
