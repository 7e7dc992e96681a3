# shellcheck shell=bash
# The contents, modes and owners of mounts. Git keeps no modes, so the files are made here.
mkdir -p conf/{private,empty} tree/{branch,empty}
mkdir --mode=777 "$HOST_PATH/files"
for file in key owned settings state conf/{.hidden,script,private/key} tree/{key,branch/leaf} "$HOST_PATH/files/old"; do
  echo "${file##*/}" >"$file"
done
ln -s script conf/link
chmod 600 key conf/private/key tree/key
chmod 750 conf/{script,private}
chown 1000:1000 owned
compose up -d --wait

probes app <<'END'
directory       cd /www && find . ! -type d | sort
empty-directory ls -d /www/empty /tree/empty
directory-modes stat -c %a /www /www/private /tree /tree/branch
file-modes      stat -c '%a %u:%g' /new/dir/key /www/script /www/private/key /tree/key
parents         stat -c '%a %u:%g' /new /new/dir
owner           stat -c %u:%g /owned
link            stat -c %F /www/link
read-only       touch /www/new /www/script /new/dir/key 2>&1
writable-file   echo changed >/state && cat /state
remove-mount    rm /state 2>&1
missing         ls -A /home/app; stat -c '%a %u:%g' /home/app
new-volume      stat -c '%a %u:%g' /data
over-volume     cat /data/seed
secrets         cat /run/secrets/key /etc/renamed
secret-mode     stat -c '%a %u:%g' /run/secrets/key
config          cat /settings; stat -c '%a %u:%g' /settings
host-path       cat /host/old
host-owner      stat -c %u:%g /host/old
END

inside app 'echo written | tee /tree/branch/new /data/new /host/new'
probes peer <<'END'
below-mount     cat /volume/seed; stat -c '%a %u:%g' /volume/seed
shared-volume   cat /volume/new; touch /volume/new 2>&1
nested          cat /branch/leaf /branch/new
nocopy          ls -A /data
END

probe host-write cat "$HOST_PATH/files/new"
probe local-write cat tree/branch/new
echo edited >settings
probe local-edit inside app 'cat /data/seed'
