//! Checks the field `container`, so that a typo is refused at once instead of crashing instances.

use capstan_types::{Container, Ulimit};

use super::{
    faults::{Faults, quote},
    sandbox::{MOUNTS_MAX, is_host_name},
};

/// As in capabilities(7), without `CAP_`.
const CAPABILITIES: &str = "ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN \
    DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN \
    MAC_OVERRIDE MKNOD NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID \
    SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME \
    SYS_TTY_CONFIG SYSLOG WAKE_ALARM";
/// As in setrlimit(2), without `RLIMIT_`.
const ULIMITS: &str =
    "as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";
/// As in signal(7), without `SIG`.
const SIGNALS: &str = "ABRT ALRM BUS CHLD CONT FPE HUP ILL INT IO KILL PIPE PROF PWR QUIT SEGV STOP SYS TERM TRAP \
    TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ RTMIN RTMAX";

impl Faults {
    /// Checks all fields of `container`. `has_action` tells whether an action runs instead of the image's command.
    pub(super) fn container(&mut self, container: &Container, has_action: bool) {
        let Container { entrypoint, args, user, dir, hostname, tmpfs, ulimits, stop_signal, .. } = container;
        for (field, words) in [("container.entrypoint", entrypoint), ("container.args", args)] {
            let Some(words) = words else { continue };
            self.must(!has_action, field, "left out with an action", "set");
            self.words(field, words);
        }

        let is_id = |id: &str| !id.is_empty() && id.bytes().all(|b| b.is_ascii_graphic() && b != b':');
        let is_user = user.is_empty() || user.splitn(2, ':').all(is_id);
        self.must(is_user, "container.user", "USER or USER:GROUP", quote(user));
        let is_dir = dir.is_empty() || (dir.starts_with('/') && !dir.contains('\0'));
        self.must(is_dir, "container.dir", "an absolute path", quote(dir));
        let is_hostname = hostname.is_empty() || (hostname.len() <= 64 && is_host_name(hostname));
        self.must(is_hostname, "container.hostname", "a host name of at most 64 characters", quote(hostname));

        for (place, entry) in self.entries("container.tmpfs", tmpfs, MOUNTS_MAX) {
            let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
            self.absolute_path(&place, path);
            let are_options = options.bytes().all(|b| b.is_ascii_alphanumeric() || b"=,%_".contains(&b));
            self.must(are_options, &place, "PATH or PATH:OPTIONS such as /tmp:size=64m", quote(entry));
        }
        self.must(container.shm_mb != Some(0), "container.shm_mb", "at least 1", 0);
        for (name, limit) in ulimits.iter().take(MOUNTS_MAX) {
            self.ulimit(name, *limit);
        }
        for (field, names) in
            [("container.cap_add", &container.cap_add), ("container.cap_drop", &container.cap_drop)]
        {
            for (place, name) in self.entries(field, names, MOUNTS_MAX) {
                let is_known = is_among(CAPABILITIES, &normalize_name(name, "CAP_"));
                self.must(is_known, &place, "a capability such as NET_ADMIN", quote(name));
            }
        }

        let is_signal = stop_signal.is_empty() || is_signal(&normalize_name(stop_signal, "SIG"));
        self.must(is_signal, "container.stop_signal", "a signal such as SIGINT", quote(stop_signal));
    }

    /// Checks the words of a command.
    pub(super) fn words(&mut self, field: &str, words: &[String]) {
        if words.iter().any(|word| word.contains('\0')) {
            self.messages.push(format!("{field} contains a NUL character: remove it"));
        }
    }

    fn ulimit(&mut self, name: &str, Ulimit { soft, hard }: Ulimit) {
        if !is_among(ULIMITS, name) {
            return self.must(
                false,
                "a key of container.ulimits",
                &format!("one of ({ULIMITS})"),
                quote(name),
            );
        }
        let is_ordered = soft >= -1 && (hard == -1 || (0..=hard).contains(&soft));
        let field = format!("container.ulimits.{name}");
        let found = format!("soft {soft} and hard {hard}");
        self.must(is_ordered, &field, "a soft limit up to the hard one (-1 is unlimited)", found);
    }
}

/// Returns a name in upper case and without `prefix`. Docker accepts it in any case, with or without the
/// prefix.
fn normalize_name(name: &str, prefix: &str) -> String {
    let name = name.to_ascii_uppercase();
    name.strip_prefix(prefix).unwrap_or(&name).to_owned()
}

/// Whether `name`, which has no `SIG` prefix, is a signal: a known name, a number, `RTMIN+N` or `RTMAX-N`.
fn is_signal(name: &str) -> bool {
    let is_up_to = |number: &str, last: u8| number.parse().is_ok_and(|number| (1..=last).contains(&number));
    let offset = name.strip_prefix("RTMIN+").or_else(|| name.strip_prefix("RTMAX-"));
    is_among(SIGNALS, name) || is_up_to(name, 64) || offset.is_some_and(|offset| is_up_to(offset, 30))
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}
