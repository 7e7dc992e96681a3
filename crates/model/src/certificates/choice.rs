//! Chooses the certificates that the proxies get, so that the one that a visitor sees is known.
//!
//! Traefik cannot tie a certificate to a host. It prefers one with the exact name to one with a wildcard, and chooses
//! among equals by chance. An own certificate may have the names of other hosts. So all that others replace stay out.

use std::collections::{BTreeMap, BTreeSet};

use crate::time::Timestamp;

/// A stored TLS certificate of a host, which the ingress proxies may get.
#[derive(Debug)]
pub struct Candidate {
    pub host: String,
    /// Its DNS names, in lower case.
    pub names: BTreeSet<String>,
    pub expires_at: Timestamp,
    pub is_user_supplied: bool,
}

/// Chooses the certificates for the proxies. Returns, for each of `hosts` that gets one, the indexes in `candidates` of
/// those that a proxy may serve for it, ordered by expiry.
pub fn choose<'a>(
    hosts: &'a BTreeSet<String>,
    candidates: &[Candidate],
    now: Timestamp,
) -> BTreeMap<&'a str, Vec<usize>> {
    // Leave out each expired certificate that has the name under which a valid one serves its host. Traefik might
    // choose the expired one.
    let mut names_in_use = BTreeSet::<String>::new();
    for valid in candidates.iter().filter(|candidate| candidate.expires_at > now) {
        names_in_use.insert(valid.host.clone());
        if !valid.names.contains(&valid.host) {
            names_in_use.insert(wildcard(&valid.host));
        }
    }
    let is_usable = |index: &usize| {
        candidates[*index].expires_at > now || candidates[*index].names.is_disjoint(&names_in_use)
    };
    let mut usable: Vec<usize> = (0..candidates.len()).filter(is_usable).collect();

    let mut indexes_by_name = BTreeMap::<&str, BTreeSet<usize>>::new();
    for index in &usable {
        for name in &candidates[*index].names {
            indexes_by_name.entry(name).or_default().insert(*index);
        }
    }
    // Pairs a host with the name that Traefik prefers for it: the exact one, or else the wildcard.
    let best_name = |host: &'a String| {
        let (name, _) = indexes_by_name
            .get_key_value(&**host)
            .or_else(|| indexes_by_name.get_key_value(&*wildcard(host)))?;
        Some((&**host, *name))
    };
    let best_names: Vec<(&str, &str)> = hosts.iter().filter_map(best_name).collect();
    let needed_names: BTreeSet<&str> = best_names.iter().map(|(_, name)| *name).collect();

    // Drop each certificate whose needed names others have too. Own certificates, and those that expire late, go last.
    usable.sort_by_key(|index| (candidates[*index].is_user_supplied, candidates[*index].expires_at));
    for index in usable {
        let names = || candidates[index].names.iter().map(String::as_str);
        let is_redundant =
            names().all(|name| !needed_names.contains(name) || indexes_by_name[name].len() > 1);
        if is_redundant {
            for name in names() {
                indexes_by_name.entry(name).or_default().remove(&index);
            }
        }
    }
    let chosen = best_names.into_iter().map(|(host, name)| {
        let mut indexes = Vec::from_iter(indexes_by_name[name].iter().copied());
        indexes.sort_by_key(|index| candidates[*index].expires_at);
        (host, indexes)
    });
    chosen.collect()
}

fn wildcard(host: &str) -> String {
    format!("*.{}", host.split_once('.').map_or("", |(_, domain)| domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_gets_a_known_certificate_and_never_an_expired_one_for_a_valid_one() {
        // Each is a host, the expiry and the names. Only own certificates list their names. The time is 5.
        for (stored, expected) in [
            ("a 7 a *.a, s.a 9 a *.a", "a:1 s.a:1"),
            ("a 7 a *.a, s.a 9 *.a", "a:0 s.a:0"),
            ("a 3 a *.a, s.a 9 *.a", "s.a:1"),
            ("a 7 a w.a, w.a 9", "a:0 w.a:0"),
            ("a 3 a w.a, w.a 9", "w.a:1"),
            ("s.a 9 *.a, w.a 7", "s.a:0 w.a:1"),
            ("s.a 3 *.a, w.a 7", "s.a:0 w.a:1"),
            ("a 9 a c, b 7 b c, c 8", "a:0 b:1 c:1,0"),
        ] {
            let candidate = |text: &str| {
                let words = Vec::from_iter(text.split(' ').map(String::from));
                let is_user_supplied = words.len() > 2;
                let expires_at = Timestamp(words[1].parse().unwrap());
                let names =
                    if is_user_supplied { &words[2..] } else { &words[..1] }.iter().cloned().collect();
                Candidate { host: words[0].clone(), names, expires_at, is_user_supplied }
            };
            let all = Vec::from_iter(stored.split(", ").map(candidate));
            let hosts = all.iter().map(|it| it.host.clone()).collect();
            let chosen = choose(&hosts, &all, Timestamp(5)).into_iter().map(|(host, indexes)| {
                format!("{host}:{}", Vec::from_iter(indexes.iter().map(usize::to_string)).join(","))
            });
            assert_eq!(Vec::from_iter(chosen).join(" "), expected, "{stored}");
        }
    }
}
