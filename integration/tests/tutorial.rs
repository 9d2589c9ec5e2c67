//! Runs the commands of `docs/tutorial.md`. Their output must match the page, and no order may fail.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::Write,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use quorate_sidecar::testing::is_free;
use quorate_testkit::cargo;
use rustix::process::{Pid, Signal, kill_process_group};

const PAGE: &str = include_str!("../../docs/tutorial.md");
/// The timeout is long because the first command may have to build the programs.
const PATIENCE: Duration = Duration::from_secs(1_200);

#[test]
fn tutorial_commands_work_and_no_order_fails_when_processes_are_killed() {
    let mut reader = Reader::start();
    let mut typed = String::new();
    let mut seen = 0;
    for (language, block) in blocks(PAGE) {
        match language {
            "sh" => {
                seen = reader.output().len();
                reader.types(block);
                typed += block;
                if typed.contains("customer &") && !typed.contains("kill $customer") {
                    // A call can only fail over to an instance that has registered.
                    let started = typed.matches("stock &").count() + typed.matches("shop &").count();
                    reader.waits("all instances", |reader| {
                        reader.output().matches("instance is ready").count() >= started
                    });
                    let before = reader.lines("parcels.txt").len();
                    reader.waits("more orders", |reader| reader.lines("parcels.txt").len() > before + 10);
                }
            }
            "text" => {
                for line in block.lines() {
                    let begins = line.trim_end_matches("...");
                    reader.waits(line, |reader| reader.output()[seen..].lines().any(|said| said.starts_with(begins)));
                }
            }
            _ => {}
        }
    }

    let orders = reader.lines("orders.txt");
    let parcels = reader.lines("parcels.txt");
    assert_eq!(orders.iter().collect::<HashSet<_>>().len(), orders.len(), "an order was booked twice");
    assert!(orders.starts_with(&parcels), "the parcels do not match the orders:\n{orders:?}\n{parcels:?}");
    reader.assert_no_program_failed();
}

/// The fenced blocks of a page, with their languages.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

/// Simulates a reader of the tutorial who pastes each block into a shell.
struct Reader {
    shell: Child,
    folder: PathBuf,
    pasted: usize,
}

impl Reader {
    fn start() -> Self {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tutorial");
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        let output = File::create(folder.join("output")).unwrap();
        let port = free_block();
        let mut shell = Command::new("bash");
        shell.arg("-e").current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        shell.env("TMPDIR", &folder);
        cargo::remove_test_variables(&mut shell);
        shell.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output).process_group(0);
        let mut reader = Self { shell: shell.spawn().unwrap(), folder, pasted: 0 };
        // The default ports may be in use on the test machine.
        reader.types(&format!(
            "quorate() {{ if [ $1 = dev ]; then exec quorate \"$@\" --port-base {port}; else command quorate \"$@\"; fi; }}\n"
        ));
        reader
    }

    /// Pastes commands, and waits until they have succeeded.
    fn types(&mut self, commands: &str) {
        self.pasted += 1;
        let done = format!("pasted {}", self.pasted);
        let typed = format!("{commands}ln -sfn \"$PWD\" \"$TMPDIR/here\"\necho {done}\n");
        self.shell.stdin.as_mut().expect("stdin is piped").write_all(typed.as_bytes()).unwrap();
        self.waits(commands, |reader| reader.output().lines().any(|line| line == done));
    }

    #[expect(clippy::disallowed_methods, reason = "waits for a condition, with a deadline")]
    fn waits(&mut self, what: &str, come: impl Fn(&Self) -> bool) {
        let began = Instant::now();
        while !come(self) {
            self.assert_no_program_failed();
            let ended = self.shell.try_wait().unwrap();
            assert!(ended.is_none() && began.elapsed() < PATIENCE, "{ended:?}, not seen: {what}\n{}", self.output());
            sleep(Duration::from_millis(10));
        }
    }

    /// `Starter::main` prints `error:`, and a `main` that returns a `Result` prints `Error:`.
    fn assert_no_program_failed(&self) {
        let output = self.output();
        assert!(!output.contains("\nerror: ") && !output.contains("Error: "), "{output}");
    }

    fn output(&self) -> String {
        fs::read_to_string(self.folder.join("output")).unwrap()
    }

    /// Returns the lines of a file in the shell's working directory.
    fn lines(&self, file: &str) -> Vec<String> {
        let text = fs::read_to_string(self.folder.join("here").join(file)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let shell = Pid::from_child(&self.shell);
        let _ = kill_process_group(shell, Signal::KILL);
        let _ = self.shell.wait();
    }
}

/// Finds a `--port-base` for three members, below the ports that `free_port` gives to concurrent tests.
fn free_block() -> u16 {
    let first = 2_000 + (process::id() % 4_000) as u16;
    (first..9_500)
        .step_by(400)
        .find(|base| (0..7).all(|kind| (1..=3).all(|member| is_free(base + 100 * kind + member))))
        .expect("some ports are free")
}
