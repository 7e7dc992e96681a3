# shellcheck shell=bash
# What survives a crash, an update and `down`.

# Waits for start number $1, and reads the data. $2 names the results.
read_data() {
  await inside app "grep -c start /host/log | grep -x $1"
  probes app <<END
$2-volumes      cat /named/mark /local/mark
$2-anonymous    cat /anonymous/mark
$2-image-volume cat /data/mark
$2-file         cat /file
$2-root         cat /mark
$2-tmpfs        cat /memory/mark
END
}

mkdir local
mkdir --mode=777 "$HOST_PATH/data"
echo original | tee file >local/mark
export VERSION=1
compose up -d --wait
await inside app 'grep start /host/log'
probe image-volume inside app 'stat -c "%n %a %u:%g" /data /data/*'
inside app 'echo kept | tee /named/mark /local/mark /anonymous/mark /data/mark /file /mark /memory/mark'

# The command may end with its container.
inside app 'kill -USR2 1' || true
read_data 2 crash

VERSION=2
compose up -d --wait
read_data 3 update

compose down
compose up -d --wait
read_data 4 down
probe order cat "$HOST_PATH/data/log"
