use std::collections::BTreeSet;

use super::*;

const GATEWAY: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);

/// Reads a call as it is displayed.
fn call(text: &str) -> Call {
    let rule: Rule = text.parse().unwrap();
    let service = match rule.services {
        Services::Tcp(ports) => Service::Tcp(*ports[0].start()),
        Services::Udp(ports) => Service::Udp(*ports[0].start()),
        Services::Icmp { .. } | Services::All => Service::Icmp { kind: 8, code: 0 },
    };
    Call { address: *rule.addresses[0].start(), service }
}

fn texts(rules: &str) -> Vec<String> {
    rules.split_whitespace().map(str::to_owned).collect()
}

fn filter(own_rules: Option<&str>) -> Filter {
    Filter::new(GATEWAY, own_rules.map(texts).as_deref(), Vec::new())
}

#[test]
fn a_short_rule_allows_exactly_what_it_names() {
    let calls = ["10.1.2.3:5432", "10.1.2.3:5433", "10.1.2.3:5432/udp", "10.1.2.3/icmp", "11.0.0.0:5432"];
    let cases = [
        ("10.0.0.0/8:5432", "+----"),
        ("10.0.0.0/8:5432/udp", "--+--"),
        ("10.1.2.3:5000-5433/tcp", "++---"),
        ("10.1.2.3", "++++-"),
        ("10.1.2.3/32/tcp", "++---"),
        ("10.1.2.4-11.0.0.0", "----+"),
        ("0.0.0.0/0/icmp", "---+-"),
        ("0.0.0.0/0:5432", "+---+"),
    ];
    for (text, expected) in cases {
        let rule: Rule = text.parse().unwrap();
        let found = calls.map(|text| if rule.allows(call(text)) { "+" } else { "-" });
        assert_eq!(found.concat(), expected, "{text}");
    }
    for text in calls {
        assert_eq!(call(text).to_string(), text);
    }
}

#[test]
fn a_wrong_rule_names_its_cause() {
    let cases = [
        ("db.example.com:5432", RuleError::HostName),
        ("fd00::/8", RuleError::Ipv6),
        ("[::1]:80", RuleError::Ipv6),
        ("", RuleError::Addresses),
        ("5432", RuleError::Addresses),
        (" 10.0.0.1", RuleError::Addresses),
        ("10.0.0.0/33", RuleError::Addresses),
        ("10.0.0.9-10.0.0.1", RuleError::Addresses),
        ("10.0.0.7/8", RuleError::HostBits(Ipv4Addr::new(10, 0, 0, 0), 8)),
        ("10.0.0.1:", RuleError::Ports),
        ("10.0.0.1:0", RuleError::Ports),
        ("10.0.0.1:65536", RuleError::Ports),
        ("10.0.0.1:9-8", RuleError::Ports),
        ("10.0.0.1:80,443", RuleError::Ports),
        ("10.0.0.1:8/icmp", RuleError::PortsOfIcmp),
        ("10.0.0.1:80/sctp", RuleError::Protocol),
    ];
    for (text, error) in cases {
        assert_eq!(text.parse::<Rule>(), Err(error), "{text}");
    }
}

#[test]
fn no_rule_opens_reserved_addresses_link_local_ones_or_an_internal_network() {
    let mut filter = filter(Some("0.0.0.0/0"));
    for address in
        ["127.0.0.1", "127.9.9.9", "0.0.0.0", "0.1.2.3", "172.17.0.2", "224.0.0.1", "255.255.255.255"]
    {
        for service in [":80", ":53/udp", "/icmp"] {
            let verdict = filter.decide(call(&format!("{address}{service}")));
            assert_eq!(verdict, Verdict::Deny(Denial::Reserved), "{address}{service}");
        }
    }
    assert_eq!(filter.decide(call("169.254.77.1:80")), Verdict::Deny(Denial::LinkLocal));
    filter.allows_link_local = true;
    assert_eq!(filter.decide(call("169.254.77.1:80")), Verdict::Allow);
    filter.is_internal = true;
    assert_eq!(filter.decide(call("10.0.0.1:80")), Verdict::Deny(Denial::Internal));
}

#[test]
fn a_file_can_only_narrow_the_rules_of_its_project() {
    let cases = [
        (None, None, Verdict::Allow),
        (None, Some(""), Verdict::Deny(Denial::OwnRules)),
        (Some(""), None, Verdict::Deny(Denial::Ceiling)),
        (Some("10.0.0.0/8:443"), Some("0.0.0.0/0"), Verdict::Deny(Denial::Ceiling)),
        (Some("10.0.0.0/8"), Some("10.0.0.2"), Verdict::Deny(Denial::OwnRules)),
        (Some("10.0.0.0/8"), Some("10.0.0.2 10.0.0.1:80"), Verdict::Allow),
        (Some("a-later-syntax"), None, Verdict::Deny(Denial::Ceiling)),
    ];
    for (ceiling, own_rules, expected) in cases {
        let mut filter = filter(own_rules);
        filter.set_policy(ScopePolicy { ceiling: ceiling.map(texts), ..ScopePolicy::default() }, Vec::new());
        assert_eq!(filter.decide(call("10.0.0.1:80")), expected, "{ceiling:?} {own_rules:?}");
        assert_eq!(filter.is_restricted(), ceiling.or(own_rules).is_some());
    }
}

#[test]
fn the_rules_of_diego_count_only_where_they_are_enforced_and_the_last_match_logs() {
    let logged = |text: &str| Rule { log: true, ..text.parse().unwrap() };
    let rules = vec![logged("10.0.0.0/8"), "10.0.0.2".parse().unwrap()];
    let mut filter = Filter::new(GATEWAY, None, rules);
    let calls = ["10.0.0.1:80", "10.0.0.1:53/udp", "10.0.0.2:80", "11.0.0.1:80"].map(call);
    assert_eq!(calls.map(|call| filter.decide(call)), [Verdict::Allow; 4]);

    filter.set_policy(ScopePolicy { enforces_diego_fields: true, ..ScopePolicy::default() }, Vec::new());
    let expected = [Verdict::AllowAndLog, Verdict::Allow, Verdict::Allow, Verdict::Deny(Denial::DiegoRules)];
    assert_eq!(calls.map(|call| filter.decide(call)), expected);
}

#[test]
fn closed_ports_leave_own_endpoints_and_fixed_ports_open() {
    let [first, second] = [11, 12].map(|last| Ipv4Addr::new(10, 0, 0, last).to_bits());
    let cell = CellPorts { addresses: vec![first, second], first: 61_000, last: 61_999, fixed: vec![61_500] };
    let calls = ["10.0.0.11:61001", "10.0.0.12:61002", "10.0.0.11:61500", "10.0.0.11:443", "10.0.0.13:61002"];
    let modes = [
        (MappedPorts::Open, Verdict::Allow),
        (MappedPorts::Logged, Verdict::AllowMappedPort),
        (MappedPorts::Closed, Verdict::Deny(Denial::MappedPort)),
    ];
    for (mapped_ports, foreign) in modes {
        let mut filter = filter(Some("0.0.0.0/0"));
        let own_endpoints = BTreeSet::from([(first, 61_001)]);
        filter.set_policy(
            ScopePolicy { mapped_ports, own_endpoints, ..ScopePolicy::default() },
            vec![cell.clone()],
        );
        let expected = [Verdict::Allow, foreign, Verdict::Allow, Verdict::Allow, Verdict::Allow];
        assert_eq!(calls.map(|text| filter.decide(call(text))), expected, "{mapped_ports}");
    }
}
