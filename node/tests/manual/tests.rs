//! Tests of the code that reads pages and compares output.

use super::{page::blocks, pattern::matches};

#[test]
fn a_block_that_would_not_run_is_an_error() {
    for (page, line) in [
        ("```bash\nls\n```", 1),
        ("```\nls\n```", 1),
        ("~~~sh\nls\n~~~", 1),
        ("* a list\n  ```sh\n  ls\n  ```", 2),
        ("prose\n\n    ls", 3),
        ("```yaml\nsteps: {}\n```", 1),
        ("```text\nls\n```", 1),
        ("```sh\nls\n```\n```text\na\n```\n```text\nb\n```", 7),
        ("```yaml\n# a.yaml\n```\n```text\na\n```", 4),
        ("```sh\ncapstan dev\nls\n```", 1),
    ] {
        assert!(blocks(page).unwrap_err().starts_with(&format!("{line}: ")), "{page}");
    }
}

#[test]
fn only_wildcards_and_whitespace_may_differ() {
    for (shown, printed, is_match) in [
        ("a  b", " a b\n", true),
        ("a b", "ab", false),
        ("took … ms", "took 12 ms", true),
        ("took … ms", "took 12 s", false),
        ("a … b", "a 1\n2 b", false),
        ("…\nb", "b", true),
        ("a\n…\nb", "a\n1\n2\nb", true),
        ("a\n…\nb", "a\n1\n2", false),
        ("a", "a\nb", false),
        ("", "a", false),
    ] {
        assert_eq!(matches(shown, printed), is_match, "{shown:?} and {printed:?}");
    }
}
