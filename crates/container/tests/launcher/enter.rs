//! Further programs in a running container.

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use capstan_container::request::Enter;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rustix::{
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt},
    termios::{Winsize, tcsetwinsize},
};

use super::cell::{Cell, NOBODY, Process, ROOT, stdout, until};

#[test]
fn a_program_gets_streams_and_signals_and_ends_with_its_caller() {
    for user in [ROOT, NOBODY] {
        let Some(cell) = Cell::new(user) else { return };
        let enter = Enter {
            user: "app".into(),
            workdir: "/www".into(),
            env: vec![("OWN".into(), "own".into())],
            open_files: Some(77),
            ..cell.enter(
                "box",
                "echo $(whoami) $PWD $HOME $OWN $SECRET $(ulimit -n) >/dev/stdout; wc -c; exit 9",
            )
        };
        // It waits for the launcher.
        let mut program = Process::spawn(cell.command(enter.invocation()).stdin(Stdio::piped()));
        let mut launch = cell.launch("box", "");
        launch.inherit = vec!["SECRET".into()];
        let mut launcher =
            Process::spawn(cell.command(launch.invocation()).env("CAPSTAN_CONTAINER_ENV_SECRET", "s"));
        program.child.stdin.take().unwrap().write_all(&vec![0; 300_000]).unwrap();
        assert_eq!(program.end(), (Some(9), "app /www /home/app own s 77\n300000\n".into()));
        assert_eq!(cell.run("box", "head -c 3000000 /dev/zero").len(), 3_000_000);
        let missing = Enter { command: vec!["missing".into()], ..enter };
        assert_eq!(cell.failure(missing.invocation()).0, 127);

        let script = "trap 'exit 4' TERM; echo ready; sleep 600 & wait";
        for (signal, code) in [(Signal::SIGTERM, Some(4)), (Signal::SIGKILL, None)] {
            let mut program = cell.spawn(cell.enter("box", script).invocation());
            assert_eq!(program.line(), "ready");
            // The child of the shell may still have its trap.
            until("the program", || cell.run("box", "ps -o comm").contains("sleep").then_some(()));
            program.signal(signal);
            assert_eq!(program.end().0, code);
            until("the end of the program", || {
                (!cell.run("box", "ps -o comm").contains("sleep")).then_some(())
            });
        }
        launcher.signal(Signal::SIGTERM);
        assert_eq!(launcher.end().0, Some(0));
    }
}

#[test]
fn a_terminal_follows_its_size_and_interrupts() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let _launcher = cell.start(&cell.launch("box", ""));
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = File::from(openpt(flags).unwrap());
    unlockpt(&master).unwrap();
    let resize =
        |ws_row, ws_col| tcsetwinsize(&master, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
    resize(24, 91).unwrap();
    let script = "trap 'stty size' WINCH; trap 'echo interrupted; exit 5' INT; stty -echo; stty size
        read -r word; echo got $word; while :; do sleep 600 & wait; done";
    let enter = Enter { terminal: true, user: "app".into(), ..cell.enter("box", script) };
    let mut program = {
        let mut command = cell.command(enter.invocation());
        let terminal = || ioctl_tiocgptpeer(&master, flags).unwrap();
        command.stdin(terminal()).stdout(terminal()).stderr(terminal()).spawn().unwrap()
    };
    let mut lines =
        BufReader::new(&master).split(b'\n').map(|line| String::from_utf8(line.unwrap()).unwrap());
    assert_eq!(lines.next().unwrap(), "24 91\r");
    (&master).write_all(b"word\r").unwrap();
    assert_eq!(lines.next().unwrap(), "got word\r");
    resize(50, 132).unwrap();
    // The kernel would send it if this were the controlling terminal.
    kill(Pid::from_raw(program.id().cast_signed()), Signal::SIGWINCH).unwrap();
    assert_eq!(lines.next().unwrap(), "50 132\r");
    (&master).write_all(b"\x03").unwrap();
    assert_eq!(lines.next().unwrap(), "interrupted\r");
    assert_eq!(program.wait().unwrap().code(), Some(5));
}

#[test]
fn an_action_starts_in_the_home_of_its_user_unless_the_container_has_a_directory() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let mut with_dir = cell.launch("with-dir", "");
    with_dir.container.dir = "/www".into();
    let _launchers = [cell.start(&cell.launch("box", "")), cell.start(&with_dir)];
    let dir = |name, user: &str, workdir: &str| {
        let enter = Enter { user: user.into(), workdir: workdir.into(), ..cell.enter(name, "pwd") };
        stdout(cell.command(enter.invocation()).output().unwrap())
    };
    assert_eq!(dir("box", "app", ""), "/home/app\n");
    assert_eq!(dir("box", "app", ".."), "/home\n");
    assert_eq!(dir("with-dir", "app", ""), "/www\n");
    cell.run("box", "echo homeless:x:1002:1002::/missing:/bin/sh >> /etc/passwd");
    assert_eq!(dir("box", "homeless", ""), "/\n");
}

#[test]
fn a_process_of_the_cell_joins_as_a_user_of_the_container() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let _launcher = cell.start(&cell.launch("box", ""));
    let enter = Enter { user: "app".into(), workdir: "/home/app".into(), ..cell.enter("box", "") };
    let mut invocation = enter.invocation();
    invocation.args =
        vec!["join".into(), serde_json::to_string(&enter).unwrap(), "mine".into(), "/etc/other".into()];
    assert_eq!(stdout(cell.command(invocation).output().unwrap()), "mine: true\n/etc/other: false\n");
    assert_eq!(cell.run("box", "stat -c %U:%G /home/app/mine"), "app:app\n");
}

#[test]
fn a_reused_seccomp_filter_holds_for_all_programs() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    for name in ["compiled", "reused"] {
        let _launcher = cell.spawn(cell.launch(name, "").invocation());
        let script = "grep -h ^Seccomp: /proc/1/status /proc/self/status | xargs; unshare -U true 2>&- || echo refused";
        let mut program = cell.spawn(cell.enter(name, script).invocation());
        assert_eq!(program.end(), (Some(0), "Seccomp: 2 Seccomp: 2\nrefused\n".into()), "{name}");
        assert_eq!(std::fs::read_dir(cell.at("images/seccomp")).unwrap().count(), 1);
    }
}
