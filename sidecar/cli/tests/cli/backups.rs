//! `quorate snapshot` with pipes, devices, terminals and signals.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    os::unix::fs::FileTypeExt as _,
    process::Command,
};

use quorate_sidecar::{Settings, testing::TestEnsemble};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{
    process::{eventually_blocking, quorate, run, start, start_unread},
    timeouts,
};

/// The digest of `super:secret`.
const SUPER_DIGEST: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// A member with more data than a pipe can buffer, and a directory to work in.
struct Setup {
    ensemble: TestEnsemble,
    dir: TempDir,
}

impl Setup {
    fn new() -> Self {
        Self::with(|settings| settings.auth.super_digest = SUPER_DIGEST.parse().ok())
    }

    fn with(change: fn(&mut Settings)) -> Self {
        let ensemble = Runtime::new().unwrap().block_on(async {
            let ensemble = timeouts::ensemble(1).settings(change).start().await.unwrap();
            let client = timeouts::client(ensemble.endpoints()).connect().await.unwrap();
            client.create("/large").data(vec![7u8; 900_000]).await.unwrap();
            ensemble
        });
        Self { ensemble, dir: tempfile::tempdir().unwrap() }
    }

    fn snapshot(&self, line: &str) -> Command {
        let mut command = quorate(["snapshot"].into_iter().chain(line.split(' ')));
        command
            .current_dir(self.dir.path())
            .env("QUORATE_ENDPOINT", self.ensemble.endpoint(1))
            .env("QUORATE_AUTH", "super:secret");
        command
    }

    /// Builds a shell script in which `quorate` is the binary under test.
    fn shell(&self, script: &str) -> Command {
        let quorate = self.snapshot("save");
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("quorate() {{ \"$0\" \"$@\"; }}\n{script}")).arg(quorate.get_program());
        shell.current_dir(self.dir.path());
        shell.envs(quorate.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell
    }

    fn backup(&self) -> Vec<u8> {
        let saved = self.snapshot("save -").output().unwrap();
        assert!(saved.status.success(), "{}", String::from_utf8_lossy(&saved.stderr));
        saved.stdout
    }

    fn files(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path().join(dir)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).filter(|name| name != "lock").collect()
    }
}

/// A restore that reads from a running member can only be a test copy.
const RESTORE: &str = "restore - --separate --data-dir data --id 1 --ensemble 1=127.0.0.1:7201";

#[test]
fn a_backup_passes_through_pipes_without_touching_the_disk() {
    let setup = Setup::new();

    for (target, reading) in [("-", "verify -"), ("/dev/stdout", "verify /dev/stdin"), ("-", RESTORE)] {
        assert_eq!(setup.files(""), [""; 0]);
        let (reader, writer) = io::pipe().unwrap();
        let saving = start_unread(setup.snapshot(&format!("save {target}")).stdout(writer));
        let read = run(setup.snapshot(reading).stdin(reader));

        let saved = saving.end();
        assert!(saved.code == Some(0) && saved.err.contains("bytes, verified"), "{saved:?}");
        assert!(read.code == Some(0) && read.out.contains("nodes") && read.err.is_empty(), "{read:?}");
    }
    assert!(setup.files("data").contains(&"identity".into()));
}

#[test]
fn a_backup_is_never_mixed_with_other_output() {
    let setup = Setup::new();

    for script in [
        "quorate snapshot save - > file 2>&1 && quorate snapshot verify file",
        "quorate snapshot save /dev/stdout -o json 2>&1 | quorate snapshot verify -",
    ] {
        let output = run(&mut setup.shell(script));
        assert_eq!(output.code, Some(0), "{script}: {output:?}");
    }
    for script in ["quorate snapshot save - >> file", "{ echo starting; quorate snapshot save -; } > other"] {
        run(&mut setup.shell(script)).refused(1, "not empty");
    }
    assert_eq!(run(&mut setup.snapshot("verify file")).code, Some(0));
}

#[test]
fn the_pipe_in_the_manual_keeps_the_previous_backup_if_save_fails() {
    let setup = Setup::new();
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/backup-and-recovery.md");
    let manual = fs::read_to_string(manual).unwrap();
    let block = manual.split("```").find(|block| block.contains("| gzip")).unwrap();
    let script = block.trim_start_matches("sh").replace("/backup/", "");
    let backup = || fs::read(setup.dir.path().join("quorate.gz")).unwrap();
    assert_eq!(run(&mut setup.shell(&script)).code, Some(0));
    let good = backup();

    let failed = run(setup.shell(&script).env("QUORATE_AUTH", "super:wrong"));

    assert!(failed.code != Some(0) && backup() == good, "{failed:?}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "second tier: needs libfaketime"]
fn a_clock_that_is_behind_the_data_must_be_confirmed() {
    use quorate_testkit::peers;

    // At this level, the zxid follows the clock only after a restore, so each of the two checks can fail alone.
    let mut setup = Setup::with(|settings| {
        settings.auth.super_digest = SUPER_DIGEST.parse().ok();
        settings.ensemble.initial_feature_level = 9;
    });
    assert_eq!(run(&mut setup.snapshot("save file")).code, Some(0));
    setup.ensemble.kill(1);
    let late = |line: &str| {
        let mut command = quorate(line.split(' '));
        command.current_dir(setup.dir.path());
        command.env("LD_PRELOAD", peers::find(peers::FAKETIME).join("libfaketimeMT.so.1"));
        run(command.env("FAKETIME", "-8h").env("FAKETIME_DONT_FAKE_MONOTONIC", "1"))
    };
    let member = "--data-dir data --id 1 --ensemble 1=127.0.0.1:7201";

    let verified = late("snapshot verify file");
    assert!(verified.code == Some(0) && verified.err.contains("--trust-clock"), "{verified:?}");

    let restore = format!("snapshot restore file {member}");
    late(&restore).refused(1, "behind the last write");
    assert_eq!(setup.files("data"), [""; 0]);
    let restored = late(&format!("{restore} --trust-clock"));
    assert!(restored.code == Some(0) && restored.err.contains("take a new backup"), "{restored:?}");

    let recover = format!("recover --accept-loss {member}");
    let recovered = run(quorate(recover.split(' ')).current_dir(setup.dir.path()));
    assert!(recovered.code == Some(0) && recovered.err.is_empty(), "the right clock needs no flag: {recovered:?}");
    late(&recover).refused(1, "behind the fencing tokens in the data");
    let recovered = late(&format!("{recover} --trust-clock"));
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
}

#[test]
fn a_named_pipe_receives_the_backup_and_is_not_replaced() {
    let setup = Setup::new();
    let fifo = setup.dir.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());

    for save in ["save fifo", "save fifo --force"] {
        let verifying = start(&mut setup.snapshot("verify fifo"));
        let saved = run(&mut setup.snapshot(save));

        assert!(saved.code == Some(0) && saved.out.starts_with("fifo: zxid "), "{saved:?}");
        assert_eq!(verifying.end().code, Some(0));
        assert!(fifo.metadata().unwrap().file_type().is_fifo());
    }
}

#[test]
fn a_file_is_overwritten_only_with_force() {
    let setup = Setup::new();

    assert_eq!(run(&mut setup.snapshot("save file")).code, Some(0));
    run(&mut setup.snapshot("save file")).refused(1, "cannot write the backup to file: it already exists");
    assert_eq!(run(&mut setup.snapshot("save file --force")).code, Some(0));
    run(&mut setup.snapshot("save . --force")).refused(1, "it is not a regular file");

    assert_eq!(run(&mut setup.snapshot("verify file")).code, Some(0));
    assert_eq!(setup.files(""), ["file"]);
}

#[test]
fn save_fails_if_its_reader_exits_and_can_be_interrupted_if_it_stalls() {
    let setup = Setup::new();
    let begin = || {
        let (mut reader, writer) = io::pipe().unwrap();
        let saving = start_unread(setup.snapshot("save -").stdout(writer));
        reader.read_exact(&mut [0]).unwrap();
        (saving, reader)
    };

    let (saving, reader) = begin();
    drop(reader);
    saving.end().refused(1, "cannot write the backup to standard output: the reader closed the pipe");

    let (saving, _stalled) = begin();
    saving.signal(Signal::INT);
    assert_eq!(saving.end().code, Some(130));
}

#[test]
fn a_truncated_or_interrupted_restore_leaves_no_data() {
    let setup = Setup::new();
    let backup = setup.backup();
    let begin = || {
        let (reader, mut writer) = io::pipe().unwrap();
        let restoring = start(setup.snapshot(RESTORE).stdin(reader));
        writer.write_all(&backup[..backup.len() / 2]).unwrap();
        (restoring, writer)
    };

    let (restoring, writer) = begin();
    drop(writer);
    restoring.end().refused(10, "standard input is damaged: the file is truncated");
    assert_eq!(setup.files("data"), [""; 0]);

    let (restoring, _stalled) = begin();
    eventually_blocking("the restore has begun", || (!setup.files("data").is_empty()).then_some(()));
    restoring.signal(Signal::INT);
    assert_eq!(restoring.end().code, Some(130));
    assert_eq!(setup.files("data"), [""; 0]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_terminal_shows_progress_but_never_carries_a_backup() {
    use crate::{process::start_uncaptured, terminal::Terminal};

    let setup = Setup::new();
    let mut terminal = Terminal::open();
    start_unread(setup.snapshot("save -").stdout(terminal.stdio())).end().refused(2, "it is a terminal");
    run(setup.snapshot("verify -").stdin(terminal.stdio())).refused(2, "it is a terminal");

    let (reader, writer) = io::pipe().unwrap();
    let _stalled = start_uncaptured(setup.snapshot("save -").stdout(writer).stderr(terminal.stdio()));
    terminal.wait_for("saving the backup [");
    drop(reader);

    let (reader, mut writer) = io::pipe().unwrap();
    let _stalled = start_uncaptured(setup.snapshot(RESTORE).stdin(reader).stderr(terminal.stdio()));
    writer.write_all(&setup.backup()[..1 << 19]).unwrap();
    terminal.wait_for("restoring the backup 0.5 MiB");
}
