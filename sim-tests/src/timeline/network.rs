//! Says which nodes the rules of a network fault affect.

use std::collections::{BTreeMap, BTreeSet};

use super::listed;
use crate::net::{CLIENTS, Place, Rule};

/// Says what happens to the messages between which nodes. `None` if the rules affect all messages alike, which the
/// fault itself says.
pub(crate) fn describe_rules(rules: &[Rule]) -> Option<String> {
    let mut receivers = BTreeMap::<(String, Place), BTreeSet<Place>>::new();
    let mut sentences = Vec::new();
    for rule in rules {
        let (effect, from, to) = match *rule {
            Rule::Cut(from, to) => ("are lost".to_owned(), from, to),
            Rule::CutChannel(from, to, channel) => (format!("are lost on the channel {channel:?}"), from, to),
            Rule::Clog(from, to) => ("are held back".to_owned(), from, to),
            Rule::Mtu(from, to, bytes) => (format!("are lost above {bytes} bytes"), from, to),
            Rule::Lag(from, to, most) => (format!("take up to {most:?} longer"), from, to),
            Rule::Distance(from, to, delay) => (format!("take {delay:?} longer"), from, to),
            Rule::Rate(from, to, bytes) => (format!("move at {bytes} bytes a second"), from, to),
            Rule::Misroute(from, to, _) => ("reach a stranger".to_owned(), from, to),
            Rule::HalfOpen(node) | Rule::PortClosed(node) => {
                sentences.push(format!("node {node} receives no RPCs"));
                continue;
            }
            _ => continue,
        };
        receivers.entry((effect, from)).or_default().insert(to);
    }
    // Senders with the same effect and the same receivers share a sentence.
    let mut senders = BTreeMap::<(String, BTreeSet<Place>), BTreeSet<Place>>::new();
    for ((effect, from), to) in receivers {
        senders.entry((effect, to)).or_default().insert(from);
    }

    // An effect in both directions appears twice, and gets one sentence.
    for ((effect, to), from) in &senders {
        let is_mutual = senders.get(&(effect.clone(), from.clone())) == Some(to);
        if !is_mutual {
            sentences.push(format!("messages from {} to {} {effect}", places(from), places(to)));
        } else if from < to {
            sentences.push(format!("messages between {} and {} {effect}", places(from), places(to)));
        }
    }
    (!sentences.is_empty()).then(|| sentences.join("; "))
}

fn places(places: &BTreeSet<Place>) -> String {
    match places.first() {
        Some(&CLIENTS) if places.len() == 1 => "the clients".to_owned(),
        Some(only) if places.len() == 1 => format!("node {only}"),
        _ => format!("the nodes {}", listed(places.iter().copied())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_of_a_partition_become_one_sentence() {
        let isolated = [Rule::Cut(1, 2), Rule::Cut(2, 1), Rule::Cut(1, 3), Rule::Cut(3, 1)];
        let expected = "messages between node 1 and the nodes 2 and 3 are lost";
        assert_eq!(describe_rules(&isolated).as_deref(), Some(expected));
        let one_way = "messages from node 2 to the clients are lost";
        assert_eq!(describe_rules(&[Rule::Cut(2, CLIENTS)]).as_deref(), Some(one_way));
        assert_eq!(describe_rules(&[Rule::Loss(0.1)]), None);
    }
}
