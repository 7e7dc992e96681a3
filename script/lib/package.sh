# shellcheck shell=bash
# Makes the packages. Source this file after build-env.sh.
#
# $1 of each function is a temporary folder with the stripped program. PACKAGE_COMPRESSION is that of Debian
# packages, and PACKAGE_FOLDER gets the results.

# Packages of the same commit with the same program have the same bytes.
SOURCE_DATE_EPOCH=$(git -C "$ROOT" log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH

# The manual, and the files that it links to.
DOCUMENTS=("$ROOT"/{README.md,CHANGELOG.md,ARCHITECTURE.md,CONTRIBUTING.md,docs,deploy,examples})

package_version() {
  sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' "$ROOT/Cargo.toml"
}

# Writes shell completions and man pages into folder $2, which becomes /usr/share.
write_manual() {
  local program=$1/capstan share=$2
  mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,man/man1}
  "$program" completion bash >"$share/bash-completion/completions/capstan"
  "$program" completion zsh >"$share/zsh/vendor-completions/_capstan"
  "$program" completion fish >"$share/fish/vendor_completions.d/capstan.fish"
  "$program" man "$share/man/man1" >/dev/null
  gzip --best --no-name "$share"/man/man1/*
}

# Makes an archive to unpack anywhere. It has the program, its manual, deploy/ and examples/.
package_tar() {
  local name folder
  name=capstan-$(package_version)-$(uname -m)-linux
  folder=$1/$name
  mkdir -p "$folder/bin"
  cp "$1/capstan" "$folder/bin/"
  write_manual "$1" "$folder/share"
  cp -r "$ROOT/LICENSE" "${DOCUMENTS[@]}" "$folder/"
  tar --create --gzip --file "$PACKAGE_FOLDER/$name.tar.gz" --directory "$1" --sort=name --owner=0 --group=0 \
    --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name"
  say "built ${PACKAGE_FOLDER#"$ROOT/"}/$name.tar.gz"
}

# Makes a Debian package with the files of deploy/systemd. Users keep their own programs and job types in
# /usr/local.
package_deb() {
  local tree=$1/deb architecture name
  architecture=$(dpkg --print-architecture)
  name=capstan_$(package_version)_$architecture.deb

  install -D --mode=755 "$1/capstan" "$tree/usr/bin/capstan"
  install -D --mode=755 --target-directory="$tree/usr/lib/capstan" \
    "$ROOT"/deploy/systemd/{stop-older-program,wait-for-space}
  install -D --mode=644 "$ROOT/deploy/systemd/capstan.sysusers" "$tree/usr/lib/sysusers.d/capstan.conf"
  install -D --mode=644 --target-directory="$tree/etc/capstan" "$ROOT/deploy/systemd/capstan.toml"
  install -D --mode=644 "$ROOT/deploy/debian/needrestart.conf" "$tree/etc/needrestart/conf.d/capstan.conf"
  install -D --mode=644 --target-directory="$tree/lib/systemd/system" \
    "$ROOT"/deploy/systemd/{capstan,capstan-guardian}.service
  sed --in-place 's#/usr/local/bin/capstan#/usr/bin/capstan#
    s#/usr/local/lib/capstan/\(stop-older-program\|wait-for-space\)#/usr/lib/capstan/\1#' \
    "$tree"/lib/systemd/system/*.service
  mkdir -p "$tree/etc/capstan/specs" "$tree/usr/share/doc/capstan"
  write_manual "$1" "$tree/usr/share"
  cp -r "${DOCUMENTS[@]}" "$tree/usr/share/doc/capstan/"
  cp "$ROOT/LICENSE" "$tree/usr/share/doc/capstan/copyright"

  mkdir "$tree/DEBIAN"
  install --mode=755 --target-directory="$tree/DEBIAN" "$ROOT"/deploy/debian/{preinst,postinst,prerm,postrm}
  (cd "$tree" && find etc -type f -printf '/%p\n' | sort) >"$tree/DEBIAN/conffiles"
  sed "s/@ARCHITECTURE@/$architecture/; s/@DEPENDS@/$(shared_libraries "$1/capstan")/" \
    "$ROOT/deploy/debian/control.in" | build_deb "$tree" "$name"
}

# Makes the package that lets a cell run images. It has no program.
package_containers_deb() {
  local tree=$1/containers-deb
  install -D --mode=644 --target-directory="$tree/lib/systemd/system/capstan-guardian.service.d" \
    "$ROOT/deploy/systemd/containers.conf"
  install -D --mode=644 "$ROOT/deploy/apparmor/capstan" "$tree/usr/share/capstan-containers/apparmor"
  install -D --mode=644 "$ROOT/LICENSE" "$tree/usr/share/doc/capstan-containers/copyright"
  install -D --mode=755 --target-directory="$tree/DEBIAN" "$ROOT"/deploy/debian/containers/{postinst,postrm}
  build_deb "$tree" "capstan-containers_$(package_version)_all.deb" <"$ROOT/deploy/debian/containers/control.in"
}

# Packs folder $1 as the package with the file name $2. Reads the template of its control file.
build_deb() {
  local tree=$1 name=$2
  (cd "$tree" && find . -path ./DEBIAN -prune -o -type f -printf '%P\0' | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
  sed "s/@VERSION@/$(package_version)/; s/@SIZE@/$(du --summarize --apparent-size --block-size=1K "$tree" | cut -f1)/" \
    >"$tree/DEBIAN/control"
  dpkg-deb --root-owner-group -Z"$PACKAGE_COMPRESSION" --build "$tree" "$PACKAGE_FOLDER/$name" >&2
  say "built ${PACKAGE_FOLDER#"$ROOT/"}/$name"
}

# Prints the Debian packages of the shared libraries of program $1, in the form of a control file.
shared_libraries() (
  local empty
  empty=$(mktemp -d)
  trap 'rm -rf "$empty"' EXIT
  # dpkg-shlibdeps runs only in the folder of a source package.
  mkdir "$empty/debian"
  : >"$empty/debian/control"
  cd "$empty" || exit
  dpkg-shlibdeps -O "$1" 2>/dev/null | sed -n 's/^shlibs:Depends=//p'
)
