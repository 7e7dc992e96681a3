# shellcheck shell=bash
# Keeps the newest build of each profile outside the checkout, for other clones. A clone of the same commit gets
# its binary. Others reuse the compiled dependencies. Source this file after common.sh.
#
# Clones cannot share one build directory: cargo compares only the times of our files, not their content.

# Prints the directory of the kept build of profile $1, for the dependencies of this checkout.
kept_build() {
  local inputs=(Cargo.lock Cargo.toml rust-toolchain.toml .cargo/config.toml)
  printf '%s/builds/%s/%s\n' "$CACHE" "$1" "$(cd "$ROOT" && cat "${inputs[@]}" | sha256sum | cut -c1-16)"
}

# Prints the hash of all files of this checkout, or nothing if they differ from the commit.
committed_tree() {
  [[ -n $(git -C "$ROOT" status --porcelain 2>&1) ]] || git -C "$ROOT" rev-parse 'HEAD^{tree}'
}

# Gives a clone that has built nothing with profile $1 the kept dependencies.
restore_kept() {
  local kept built
  kept=$(kept_build "$1")
  built=$ROOT/target/$(profile_folder "$1")
  if [[ ! -d $built/.fingerprint && -f $kept/dependencies.tar && $(target_dir) == "$ROOT/target" ]]; then
    mkdir -p "$built"
    tar --extract --file "$kept/dependencies.tar" --directory "$built"
  fi
}

# Builds `capstan` with profile $1, with as much of the kept build as fits.
build_with_kept() {
  if [[ $(target_dir) != "$ROOT/target" ]]; then
    build_capstan "$1"
    return
  fi
  local kept tree binary
  kept=$(kept_build "$1")
  tree=$(committed_tree)
  binary=$(capstan_program "$1")
  if [[ -n $tree && -f $kept/capstan-$tree ]]; then
    copy_into_place "$kept/capstan-$tree" "$binary"
    return
  fi
  restore_kept "$1"
  build_capstan "$1"
  if [[ ! -f $kept/dependencies.tar ]]; then
    rm -rf "${kept%/*}"
    mkdir -p "$kept"
    pack_dependencies "${binary%/*}" >"$kept/new.$$"
    mv "$kept/new.$$" "$kept/dependencies.tar"
  fi
  if [[ -n $tree && $tree == "$(committed_tree)" ]]; then
    rm -f "$kept"/capstan-*
    copy_into_place "$binary" "$kept/capstan-$tree"
  fi
}

# Writes an archive of the compiled dependencies in the directory $1, such as target/debug.
pack_dependencies() {
  # The fingerprints come last, so that cargo trusts nothing of an interrupted restore. It compares exact times.
  tar --create --format=posix --directory "$1" \
    --exclude='*capstan*' --exclude={suite,system,installed,seeds,simulations,sim,bench}'-*' build deps .fingerprint
}

# Copies $1 to $2 by rename, so that an interrupted copy leaves nothing broken.
copy_into_place() {
  mkdir -p "$(dirname "$2")"
  cp --archive "$1" "$2.$$"
  mv --no-target-directory "$2.$$" "$2" || rm -rf "$2.$$"
}
