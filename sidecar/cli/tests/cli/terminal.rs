//! A terminal for commands that behave differently on one.

use std::{
    io::{BufReader, Read},
    process::Stdio,
    sync::mpsc,
    time::Instant,
};

use crate::process::PATIENCE;

/// A pseudo-terminal of which only the master is open. What a command writes to it is echoed back.
pub(crate) struct Terminal {
    master: std::fs::File,
    echoed: mpsc::Receiver<u8>,
}

impl Terminal {
    pub(crate) fn open() -> Self {
        let master = std::fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();
        let input = BufReader::new(master.try_clone().unwrap());
        let (sender, echoed) = mpsc::channel();
        std::thread::spawn(move || input.bytes().map_while(Result::ok).try_for_each(|byte| sender.send(byte)));
        Self { master, echoed }
    }

    pub(crate) fn stdio(&self) -> Stdio {
        self.master.try_clone().unwrap().into()
    }

    #[track_caller]
    pub(crate) fn wait_for(&mut self, text: &str) {
        let deadline = Instant::now() + PATIENCE;
        let mut seen = String::new();
        while !seen.ends_with(text) {
            let byte = self.echoed.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            assert!(byte.is_ok() && Instant::now() < deadline, "the terminal never showed `{text}`: {seen:?}");
            seen.extend(byte.map(char::from));
        }
    }
}
