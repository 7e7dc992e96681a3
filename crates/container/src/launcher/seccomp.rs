//! Converts the seccomp profile of the distribution to the format of the OCI runtime specification.
//!
//! Its rules have conditions on architectures and capabilities. crun ignores those, and would apply all rules.

use std::{env, fs, io};

use nix::{errno::Errno, sched::CloneFlags};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    failure::{Context, with_remedy},
    tools::INSTALL,
};

/// An operator's profile overrides that of the package.
const PROFILES: [&str; 2] = ["/etc/containers/seccomp.json", "/usr/share/containers/seccomp.json"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    #[serde(default)]
    arch_map: Vec<Architecture>,
    syscalls: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Vec<String>,
    action: String,
    args: Option<Vec<Value>>,
    errno_ret: Option<u32>,
    #[serde(default)]
    includes: Condition,
    #[serde(default)]
    excludes: Condition,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    arches: Vec<String>,
    caps: Vec<String>,
}

pub(super) fn machine_profile(capabilities: &[String]) -> io::Result<Value> {
    let found = PROFILES.into_iter().find_map(|path| Some((path, fs::read(path).ok()?)));
    let (path, json) =
        found.ok_or_else(|| with_remedy(format_args!("cannot read {}", PROFILES[1]), INSTALL))?;
    let profile = serde_json::from_slice(&json).cannot(format_args!("read {path}"))?;
    Ok(convert(profile, env::consts::ARCH, capabilities))
}

/// Converts a profile to the OCI format. Keeps the rules that apply to this architecture and these capabilities, and
/// lets [`own_rules`] replace those for the same system calls.
fn convert(profile: Profile, arch: &str, capabilities: &[String]) -> Value {
    let native = format!("SCMP_ARCH_{}", arch.to_ascii_uppercase());
    let family = profile.arch_map.into_iter().find(|family| family.architecture == native);
    let architectures =
        [vec![native], family.and_then(|family| family.sub_architectures).unwrap_or_default()];
    // The conditions of the profile use Go's names for architectures.
    let arch = match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let is_native = |name: &String| name == arch;
    let is_held = |name: &String| capabilities.contains(name);
    let applies = |Rule { includes, excludes, .. }: &Rule| {
        let is_for_this_arch = includes.arches.is_empty() || includes.arches.iter().any(is_native);
        let has_capabilities = includes.caps.iter().all(is_held);
        let is_excluded = excludes.arches.iter().any(is_native) || excludes.caps.iter().any(is_held);
        is_for_this_arch && has_capabilities && !is_excluded
    };

    let is_admin = capabilities.iter().any(|name| name == "CAP_SYS_ADMIN");
    let own = own_rules(is_admin);
    let replaced: Vec<String> = own.iter().flat_map(|rule| rule.names.clone()).collect();
    let kept = profile.syscalls.into_iter().filter(applies).map(|mut rule| {
        rule.names.retain(|name| !replaced.contains(name));
        rule
    });
    let rules = kept.chain(own).map(|Rule { names, action, args, errno_ret, .. }| {
        without_null(json!({"names": names, "action": action, "args": args, "errnoRet": errno_ret}))
    });
    without_null(json!({
        "defaultAction": profile.default_action,
        "defaultErrnoRet": profile.default_errno_ret,
        "architectures": architectures.concat(),
        "syscalls": Vec::from_iter(rules),
    }))
}

/// Returns the seccomp rules that Capstan adds. Like Docker's, they deny keyrings, and unless `is_admin` also nested
/// user namespaces, which expose much of the kernel.
fn own_rules(is_admin: bool) -> Vec<Rule> {
    let rule = |names: &[&str], errno: Option<Errno>, args: Option<Vec<Value>>| Rule {
        names: names.iter().map(ToString::to_string).collect(),
        action: if errno.is_some() { "SCMP_ACT_ERRNO" } else { "SCMP_ACT_ALLOW" }.to_owned(),
        args,
        errno_ret: errno.map(|errno| errno as u32),
        includes: Condition::default(),
        excludes: Condition::default(),
    };
    let mut rules = vec![rule(&["add_key", "keyctl", "request_key"], Some(Errno::ENOSYS), None)];
    if !is_admin {
        let mask = CloneFlags::CLONE_NEWUSER.bits();
        let masked_flags_equal = |value: i32| {
            vec![json!({"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value})]
        };
        let without_new_user = masked_flags_equal(0);
        let with_new_user = masked_flags_equal(mask);
        rules.extend([
            rule(&["clone", "unshare"], None, Some(without_new_user)),
            rule(&["clone", "unshare"], Some(Errno::EPERM), Some(with_new_user)),
            // seccomp cannot read the flags of `clone3`. After `ENOSYS`, the C library falls back to `clone`.
            rule(&["clone3"], Some(Errno::ENOSYS), None),
        ]);
    }
    rules
}

fn without_null(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_whose_conditions_hold_remain() {
        let rule = |name, includes, excludes| json!({"names": [name], "action": "SCMP_ACT_ALLOW", "includes": includes, "excludes": excludes});
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            rule("read", json!({}), json!({})),
            rule("keyctl", json!({}), json!({})),
            rule("arch_prctl", json!({"arches": ["x32", "amd64"]}), json!({})),
            rule("set_tls", json!({"arches": ["arm64"]}), json!({})),
            rule("bpf", json!({"caps": ["CAP_SYS_ADMIN"]}), json!({})),
            rule("acct", json!({"caps": ["CAP_SYS_PACCT"]}), json!({})),
            rule("setns", json!({}), json!({"caps": ["CAP_SYS_ADMIN"]})),
        ]});
        let converted =
            convert(serde_json::from_value(profile).unwrap(), "x86_64", &["CAP_SYS_ADMIN".into()]);
        let allowed = converted["syscalls"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|rule| rule["action"] == "SCMP_ACT_ALLOW");
        let allowed: Vec<_> = allowed.flat_map(|rule| rule["names"].as_array().unwrap()).collect();
        assert_eq!(allowed, ["read", "arch_prctl", "bpf"]);
    }
}
