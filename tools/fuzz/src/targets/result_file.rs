//! Reads the result file of a job.

use capstan_node::work::executor::result_file;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "result_file", run, seeds };

/// Parses a result file twice. Checks that both results agree, and that no value is longer than the file.
fn run(input: &[u8]) -> Verdict {
    match (result_file::parse(input), result_file::parse(input)) {
        (Ok(result), Ok(again)) => {
            assert_eq!(result, again, "the same file has two meanings");
            for value in result.iter().flat_map(|result| result.args.values().chain(result.job_data.values()))
            {
                assert!(value.as_str().len() <= input.len(), "a value is longer than its file");
            }
            Verdict::of(result.is_some())
        }
        (Err(error), Err(again)) => {
            assert_eq!(error.to_string(), again.to_string(), "the same file has two errors");
            Verdict::Refused
        }
        (first, second) => panic!("the same file is valid and invalid: {first:?}, {second:?}"),
    }
}

fn seeds() -> Vec<Seed> {
    let full = r#"{"args":{"a":"1"},"bytes":"aGk=","state":"STOPPED","exit":-3,"error":"late\u0000","jobData":{"k":[1,2.50e3,{"x":null}]}}"#;
    vec![
        Seed::new("full", full),
        Seed::new("complete", r#"{"state":"COMPLETE"}"#),
        Seed::new(
            "nulls",
            r#"{"args":null,"bytes":null,"state":null,"exit":null,"error":null,"jobData":null}"#,
        ),
        Seed::new("escaped-names", r#"{"jobData":{"a\"\\\ud83d\ude00":true}}"#),
    ]
}
