# shellcheck shell=bash
# Keeps the newest release build outside the checkout, for other clones. A clone of the same commit gets its
# binary. Others reuse the compiled dependencies. Source this file after common.sh.
#
# Clones cannot share one build directory: cargo compares only the times of our files, not their content.

# Prints the directory of the kept build for the dependencies of this checkout.
kept_build() {
  local inputs=(Cargo.lock Cargo.toml rust-toolchain.toml)
  printf '%s/builds/%s\n' "$CACHE" "$(cd "$ROOT" && cat "${inputs[@]}" | sha256sum | cut -c1-16)"
}

# Prints the hash of all files of this checkout, or nothing if they differ from the commit.
committed_tree() {
  [[ -n $(git -C "$ROOT" status --porcelain 2>&1) ]] || git -C "$ROOT" rev-parse 'HEAD^{tree}'
}

# Builds target/release/capstan, with as much of the kept build as fits.
build_with_kept() {
  local kept tree release=$ROOT/target/release
  kept=$(kept_build)
  tree=$(committed_tree)
  if [[ ! -e $release && -d $kept/release ]]; then
    copy_into_place "$kept/release" "$release"
    cargo_here clean --quiet --release --workspace
  fi
  if [[ -n $tree && -f $kept/$tree ]]; then
    cmp --silent "$kept/$tree" "$release/capstan" || copy_into_place "$kept/$tree" "$release/capstan"
    return 0
  fi
  cargo_here build --release --package capstan-node --bin capstan
  if [[ ! -d $kept/release ]]; then
    rm -rf "$CACHE/builds"
    copy_into_place "$release" "$kept/release"
  fi
  if [[ -n $tree && $tree == "$(committed_tree)" ]]; then
    find "$kept" -maxdepth 1 -type f -delete
    copy_into_place "$release/capstan" "$kept/$tree"
  fi
}

# Copies $1 to $2 by rename, so that an interrupted copy leaves nothing broken.
copy_into_place() {
  mkdir -p "$(dirname "$2")"
  cp --archive "$1" "$2.$$"
  mv --no-target-directory "$2.$$" "$2" || rm -rf "$2.$$"
}
