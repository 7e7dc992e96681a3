# shellcheck shell=bash
# The user, environment, privileges and limits of a process: by default, from the image, and from the file.
export FROM_SHELL=shell
compose up -d --wait

probes plain <<'END'
user            id
command         tr '\0' ' ' </proc/1/cmdline
directory       readlink /proc/1/cwd
variables       tr '\0' '\n' </proc/1/environ | cut -d= -f1 | grep -v INSTANCE_ | sort
diego-variables tr '\0' '\n' </proc/1/environ | grep -oE '^(CF_)?INSTANCE_' | sort -u
home            echo $HOME $PATH
hostname        test "$HOSTNAME $HOSTNAME" = "$(hostname) $(cat /etc/hostname)" && echo consistent
umask           grep Umask /proc/1/status
signals         grep -E 'SigBlk|SigIgn' /proc/1/status | while read set mask; do echo $set $((0x$mask & 0x7fffffff)); done
descriptors     ls /proc/1/fd
input           readlink /proc/1/fd/0 | cut -d: -f1
capabilities    awk '/CapEff/ { print $2 }' /proc/1/status
privileges      grep -E 'NoNewPrivs|Seccomp:' /proc/1/status
devices         ls /dev | grep -vx core
modes           stat -c '%n %a %u:%g' / /tmp /dev/shm /home/app /etc/hosts /etc/hostname /etc/resolv.conf
shm             df -k /dev/shm | awk 'END { print $2 }'
hosts-file      echo '192.0.2.9 added' >>/etc/hosts && echo writable
large-id        touch /owned && chown 100000 /owned && echo allowed
mknod           mknod /null c 1 3 && echo allowed
dockerenv       test -e /.dockerenv && echo exists
rename          mv /www /moved && cat /moved/index.html
END

probes image <<'END'
image-user      id
image-command   tr '\0' ' ' </proc/1/cmdline
image-settings  echo $PWD $HOME $GREETING ${PORT-unset}
image-privilege grep CapEff /proc/1/status
low-port        httpd -p 80 && echo allowed
reopen-output   echo line >/proc/1/fd/1 && echo allowed
END

await inside tuned 'pidof sleep'
probes tuned <<'END'
set-user        id -u; id -G
set-home        echo $HOME
set-command     tr '\0' ' ' </proc/$(pidof sleep)/cmdline; grep PPid /proc/$(pidof sleep)/status
set-directory   pwd; stat -c '%a %u:%g' .
set-hostname    hostname; hostname -f
set-variables   echo "[$GREETING] $PORT $QUOTED $FROM_SHELL ${UNSET-unset}"; echo "$LINES" | wc -l
read-only       for path in /tmp /dev/shm /scratch; do touch $path/file 2>&1; done
tmpfs           stat -c '%a %u' /scratch /small; df -k /small | awk 'END { print $2 }'
tmpfs-flags     grep ' /scratch ' /proc/mounts | grep -oE 'no(suid|dev|exec)'
set-shm         df -k /dev/shm | awk 'END { print $2 }'
ulimits         grep -E 'open files|core file' /proc/$(pidof sleep)/limits
exec-ulimits    ulimit -Sn; ulimit -Hn
set-privileges  grep -E 'CapBnd|NoNewPrivs' /proc/self/status
sysctls         cat /proc/sys/net/ipv4/tcp_keepalive_time
END
