# shellcheck shell=bash
# Runs podman as a peer for benchmarks. Source this file after images.sh.

PODMAN_PROGRAMS=(podman /usr/lib/podman/netavark:netavark /usr/lib/podman/aardvark-dns:aardvark-dns iptables)

# Keeps all state of podman in the new folder $1, and gives containers Docker's defaults. Call it in new mount, network
# and PID namespaces that have their own /run.
use_podman() {
  local folder
  have "${PODMAN_PROGRAMS[@]%:*}" || die "this needs the packages ${PODMAN_PROGRAMS[*]#*:}"
  mkdir "$1"
  use_image_storage "$1"
  # podman keeps locks and a cache there. crun refuses hybrid cgroups, also if it does not use them.
  for folder in /dev/shm /var/lib/containers /sys/fs/cgroup/unified; do
    [[ ! -d $folder ]] || mount -t tmpfs tmpfs "$folder"
  done
  # crun gives the standard streams of a container to its user, even if one is the null device of the machine.
  mknod --mode=666 "$1/null" c 1 3
  mount --bind "$1/null" /dev/null
  exec </dev/null
  export CONTAINERS_CONF=$1/containers.conf DISABLE_HC_SYSTEMD=true
  cat >"$CONTAINERS_CONF" <<END
[containers]
cgroups = "disabled"
pids_limit = 0
log_driver = "k8s-file"
init_path = "$(command -v catatonit)"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
default_sysctls = ["net.ipv4.ip_unprivileged_port_start=0"]
default_capabilities = ["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE",
  "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"]
[network]
network_backend = "netavark"
network_config_dir = "$1/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
END
}
