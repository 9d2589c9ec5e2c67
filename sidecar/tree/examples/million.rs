//! Builds a tree of 1,000,000 nodes of 100 bytes below 1000 parents, and prints its memory use.
//!
//! `cargo run --release -p quorate-tree --example million`

use std::fs;

use bytes::Bytes;
use quorate_tree::{
    Acl, Applied, Author, Command, Create, CreateMode, Limits, MemberId, Op, Reply, StreamPosition, Tree,
};

const PARENTS: usize = 1_000;
const CHILDREN: usize = 1_000;
const DATA_BYTES: usize = 100;

/// One member that proposes to one tree.
struct Member {
    tree: Tree,
    seq: u64,
    author: Author,
}

impl Member {
    fn new() -> Self {
        let mut member = Self { tree: Tree::new(Limits::DEFAULT), seq: 0, author: Author::default() };
        member.author = member.open();
        member
    }

    fn open(&mut self) -> Author {
        let password = Bytes::from_static(b"0123456789abcdef");
        let open = Op::OpenSession { timeout_ms: 10_000, password, client_name: "million".into() };
        let Applied::Fresh { outcome: Ok(Reply::Opened { session, attachment, .. }), .. } = self.apply(open) else {
            panic!("failed to open a session");
        };
        Author { session, attachment, ..Author::default() }
    }

    fn apply(&mut self, op: Op) -> Applied {
        self.seq += 1;
        let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
        let command = Command { lane: position, stamp_ms: 1_700_000_000_000, author: self.author.clone(), op };
        self.tree.apply(&command)
    }

    fn create(&mut self, path: String) {
        let data = Some(Bytes::from(vec![7; DATA_BYTES]));
        let applied =
            self.apply(Op::Create(Create { path, data, mode: CreateMode::Persistent, acl: vec![Acl::open()] }));
        assert!(matches!(applied, Applied::Fresh { outcome: Ok(_), .. }), "{applied:?}");
    }
}

fn path(index: usize) -> String {
    format!("/parent-{:04}/child-{:06}", index % PARENTS, index / PARENTS)
}

fn main() {
    let before_bytes = resident_bytes();
    let mut member = Member::new();
    for index in 0..PARENTS {
        member.create(format!("/parent-{index:04}"));
    }
    let count = PARENTS * CHILDREN;
    for index in 0..count {
        member.create(path(index));
    }
    let used_bytes = resident_bytes() - before_bytes;
    println!("memory: {} MiB, {} bytes per node", used_bytes >> 20, used_bytes / count);
}

fn resident_bytes() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").expect("this example needs Linux");
    let pages: usize = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("field 2 is the RSS");
    pages * 4096
}
