//! The rules of the linter, each with the name shown to users.

use std::fmt;

/// Declares the rules in the order in which they are shown for one place.
macro_rules! rules {
    ($( $(#[$meta:meta])* $rule:ident = $name:literal, )*) => {
        /// The rule of a finding. `S1` to `S12`, `N1` to `N28` and `G1` to `G7` have the numbers of Spin
        /// Cycle's linter; `G9` and those with `C`, `J` and `P` are Capstan's own. Two of Spin Cycle's rules
        /// are missing: `N4` covers `G3`, and `G8` holds by construction. `docs/reference/spec-lint.md` lists the rules
        /// for users.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rule {
            $( $(#[$meta])* $rule, )*
        }

        impl Rule {
            pub const ALL: &[Self] = &[$( Self::$rule, )*];

            /// As in `N14`.
            pub fn name(self) -> &'static str {
                match self {
                    $( Self::$rule => $name, )*
                }
            }
        }
    };
}

rules! {
    /// A file can be read, is YAML, fits the grammar, and has no duplicates.
    Parse = "parse",
    /// A required arg has a name.
    S1 = "S1",
    /// An optional arg has a name.
    S2 = "S2",
    /// A static arg has a name.
    S3 = "S3",
    /// An optional arg has a default.
    S4 = "S4",
    /// A static arg has a default.
    S5 = "S5",
    /// An ACL entry is for an admin or lists operations, not both.
    S6 = "S6",
    /// An ACL entry names a role.
    S7 = "S7",
    /// A role has one ACL entry.
    S8 = "S8",
    /// An arg is declared once.
    S9 = "S9",
    /// A required arg has no default.
    S10 = "S10",
    /// A sequence has a node.
    S11 = "S11",
    /// An arg is set by one node, or declared; a warning.
    S12 = "S12",
    /// A node has a category.
    N1 = "N1",
    /// The category is known.
    N2 = "N2",
    /// A node calls a sequence.
    N3 = "N3",
    /// An entry of `each` is `list:element`.
    N4 = "N4",
    /// No entry of `args` is null.
    N5 = "N5",
    /// An entry of `args` has `expected`.
    N6 = "N6",
    /// No entry of `sets` is null.
    N7 = "N7",
    /// An entry of `sets` has `arg`.
    N8 = "N8",
    /// `parallel` is above 0.
    N9 = "N9",
    /// A conditional has `if`.
    N10 = "N10",
    /// A conditional has `eq`.
    N11 = "N11",
    /// A node that is not a conditional has a `type`.
    N12 = "N12",
    /// `retryWait` is a duration.
    N13 = "N13",
    /// A call passes every required arg.
    N14 = "N14",
    /// An element of `each` has one list.
    N15 = "N15",
    /// A node gets an arg once.
    N16 = "N16",
    /// An element of `each` is not also passed as an arg.
    N17 = "N17",
    /// `parallel` comes with `each`.
    N18 = "N18",
    /// A node returns an arg once.
    N19 = "N19",
    /// A conditional has no `type`.
    N20 = "N20",
    /// A node that is not a conditional has no `if`.
    N21 = "N21",
    /// A node that is not a conditional has no `eq`.
    N22 = "N22",
    /// `retryWait` comes with `retry`.
    N23 = "N23",
    /// A list is expanded under one name; a warning.
    N24 = "N24",
    /// An arg is passed under one name; a warning.
    N25 = "N25",
    /// A list that is expanded is not also passed whole; a warning.
    N26 = "N26",
    /// An arg is returned under one name; a warning.
    N27 = "N27",
    /// A call passes no arg that no callee takes; a warning.
    N28 = "N28",
    /// The arg of `if` is set before its node.
    G1 = "G1",
    /// The args of a node are set before it.
    G2 = "G2",
    /// Nodes depend on existing nodes, without a cycle.
    G4 = "G4",
    /// Sequences call each other without a cycle.
    G5 = "G5",
    /// The callees of a sequence passed their own graph checks.
    G6 = "G6",
    /// All callees of a call set the args that it returns.
    G7 = "G7",
    /// A retried sequence contains no sequence with retries of its own; a warning.
    G9 = "G9",
    /// `timeout` is a duration above zero.
    C1 = "C1",
    /// The only sequences with a `timeout` are requests.
    C2 = "C2",
    /// The only nodes with a `timeout` are jobs.
    C3 = "C3",
    /// An expanded node has no `timeout`.
    C4 = "C4",
    /// `retryBackoff` is a factor.
    C5 = "C5",
    /// `retryBackoff` and `retryWaitMax` come with `retry` and `retryWait`.
    C6 = "C6",
    /// `retryWaitMax` comes with `retryBackoff`.
    C7 = "C7",
    /// `retryWaitMax` is a duration, and not below `retryWait`.
    C8 = "C8",
    /// An ACL entry grants known operations; a warning.
    C9 = "C9",
    /// `each` does not expand a default, which is a string; a warning.
    C10 = "C10",
    /// The type of a job is known.
    J1 = "J1",
    /// A job gets the args that its type needs.
    J2 = "J2",
    /// A job sets the args that it returns.
    J3 = "J3",
    /// Steps, triggers, limits, locks and secrets have known keys with values of the right type.
    P1 = "P1",
    /// Names are legal and unique.
    P2 = "P2",
    /// Expressions are valid, and only in places that allow them.
    P3 = "P3",
    /// References name args, steps and request types that exist.
    P4 = "P4",
    /// All users of a lock have the same `max`; a warning.
    P5 = "P5",
    /// A schedule and its zone are valid.
    P6 = "P6",
    /// The files of a spec exist and can be used.
    P7 = "P7",
    /// A script does what it seems to do; a warning.
    P8 = "P8",
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
