use std::fs;

use capstan_guardian::output::{Bounds, OutputRecord, Stream, UNSENT_SEGMENTS_MAX, Writer};
use capstan_model::time::Timestamp;
use tempfile::TempDir;

use super::{exporter::parse_headers, *};

const BEGIN: Timestamp = Timestamp(100);

/// A machine whose files have five lines each.
struct Machine {
    files: ForwardedFiles,
    _data: TempDir,
}

impl Machine {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        Self { files: ForwardedFiles::of(data.path()), _data: data }
    }

    /// Each line has its number as its time.
    fn write(&self, output: &str, numbers: std::ops::Range<u64>) {
        let bounds =
            Bounds { segment_bytes: 5 * "10000 out,1 APP 10000\n".len() as u64, ..Bounds::default() };
        let writer = Writer::open(&self.files.outputs.join(output), bounds).unwrap();
        let mut writer = writer.forwarded_by(Some(self.files.control.clone()));
        for number in numbers {
            let record = OutputRecord {
                at: Timestamp(number),
                stream: Stream::Stdout,
                version: Some(1),
                event: None,
                source: "APP".to_owned(),
                text: number.to_string(),
            };
            writer.append(&record).unwrap();
        }
    }

    fn start_node(&self) -> Backlog {
        Backlog::open(self.files.clone(), BEGIN, &[]).unwrap()
    }

    fn dropped(&self) -> u64 {
        self.files.control.take_dropped().unwrap() + self.files.control.take_dropped().unwrap()
    }
}

fn texts(lines: &pages::LinesByOrigin) -> Vec<&str> {
    lines.iter().flat_map(|(_, records)| records).map(records::LogRecord::text).collect()
}

fn send_all(backlog: &mut Backlog) -> Vec<u64> {
    let mut sent = Vec::new();
    loop {
        let batch = backlog.read().unwrap();
        sent.extend(texts(&batch.lines).iter().map(|text| text.parse::<u64>().unwrap()));
        backlog.commit(batch.advances);
        if !batch.has_more {
            return sent;
        }
    }
}

#[test]
fn a_restarted_node_continues_after_the_last_line_that_the_collector_has() {
    let machine = Machine::new();
    machine.write("web/0", 1..10);
    let mut backlog = machine.start_node();
    machine.write("web/0", 10_000..10_007);
    assert_eq!(send_all(&mut backlog), Vec::from_iter(10_000..10_007), "older lines stay behind");

    // More than the ten files that an output usually keeps.
    machine.write("web/0", 10_007..10_500);
    assert_eq!(texts(&backlog.read().unwrap().lines).len(), 493, "the collector does not get these");
    assert_eq!(send_all(&mut machine.start_node()), Vec::from_iter(10_007..10_500));
    assert_eq!(send_all(&mut machine.start_node()), Vec::<u64>::new());
    assert_eq!(machine.dropped(), 0);

    machine.write("web/0", 10_500..10_510);
    let files = fs::read_dir(machine.files.outputs.join("web/0")).unwrap().count();
    assert_eq!(files, Bounds::default().segments_max + 1, "sent lines go as usual, and the position stays");
}

#[test]
fn each_line_is_sent_or_counted_as_dropped() {
    let machine = Machine::new();
    let mut backlog = machine.start_node();
    machine.write("web/0", 10_000..10_003);
    assert_eq!(send_all(&mut backlog).len(), 3);

    machine.write("web/0", 10_003..12_000);
    let sent = send_all(&mut backlog);
    assert_eq!(sent, Vec::from_iter(12_000 - 5 * UNSENT_SEGMENTS_MAX as u64..12_000));
    assert_eq!(3 + machine.dropped() + sent.len() as u64, 2_000);
}

#[test]
fn a_position_beyond_what_a_power_cut_has_left_skips_no_line() {
    let machine = Machine::new();
    let mut backlog = machine.start_node();
    machine.write("web/0", 10_000..10_004);
    send_all(&mut backlog);

    fs::write(machine.files.outputs.join("web/0/0000000001.log"), "").unwrap();
    machine.write("web/0", 10_004..10_006);
    assert_eq!(send_all(&mut machine.start_node()), [10_004, 10_005]);
}

#[test]
fn without_the_setting_nothing_is_marked_or_kept() {
    let machine = Machine::new();
    machine.start_node();
    machine.files.control.turn_off().unwrap();
    machine.write("web/0", 10_000..10_500);
    assert!(!machine.files.control.is_on());
    assert_eq!(
        fs::read_dir(machine.files.outputs.join("web/0")).unwrap().count(),
        Bounds::default().segments_max
    );
}

#[test]
fn a_line_of_a_step_waits_for_its_end_and_missing_output_is_a_gap() {
    let machine = Machine::new();
    let key = capstan_guardian::logs::parse_log_name("dco2abd61egemqs7i41g-7Hq2-1").unwrap();
    let write = |file: &str, text: &str| {
        let log = machine.files.logs.path_of(key);
        fs::create_dir_all(&log).unwrap();
        let head = [7, text.len() as u64].map(u64::to_le_bytes).concat();
        fs::write(log.join(file), [&head, text.as_bytes()].concat()).unwrap();
    };
    let read = |from, is_idle| pages::of_try(&machine.files.logs, key, from, is_idle).unwrap();

    write("stdout-0", "one\ntw");
    let first = read([0, 0], false);
    assert_eq!((texts(&first.lines), first.next, first.gaps), (vec!["one"], [4, 0], 0));
    assert_eq!(texts(&read(first.next, true).lines), ["tw"]);

    write("stdout-100", "last\n");
    let second = read(first.next, false);
    assert_eq!((texts(&second.lines), second.next, second.gaps), (vec!["tw", "last"], [105, 0], 1));
}

#[test]
fn the_secret_has_a_header_on_each_line_and_is_never_repeated() {
    let headers =
        parse_headers("\u{feff}Authorization: Basic a:b\r\n\r\nX-Scope-OrgID:shop\n".as_bytes()).unwrap();
    let headers =
        Vec::from_iter(headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())));
    assert_eq!(headers, [("authorization", "Basic a:b"), ("x-scope-orgid", "shop")]);

    for secret in ["hunter2", "Bearer hunter2: x", "Content-Length: hunter2"] {
        let error = parse_headers(secret.as_bytes()).unwrap_err();
        assert!(error.starts_with("line 1 of the secret") && !error.contains("hunter2"), "{error}");
    }
}
