//! Benchmarks of commands, reads and snapshots on a small and a large tree.
//!
//! Run `cargo bench -p quorate-tree`. Writes are those of a ZooKeeper client with an `ip` identity, except in the
//! `numbered` cases, which model a gRPC client.

use std::{cell::RefCell, hint::black_box};

use bytes::Bytes;
use quorate_micro::{Round, Suite, suite};
use quorate_tree::{
    Acl, Applied, Author, Check, Command, Create, CreateMode, Delete, Identity, Limits, MemberId, MultiOp, Op, Reply,
    SetData, StreamPosition, Tree, TreeLoader, WriteNumber,
};

/// The number of commands per round.
const ROUND: usize = 1_000;
const DATA_BYTES: usize = 256;
/// The number of children of each parent node.
const CHILDREN: usize = 1_000;

fn main() {
    suite("tree", |suite| {
        for (size, parents) in [("small", 1), ("large", 200)] {
            let world = RefCell::new(World::new(parents));
            writes(suite, size, &world);
            reads(suite, size, &world);
        }
        snapshots(suite);
    });
}

/// A tree, and a member that proposes to it.
struct World {
    tree: Tree,
    author: Author,
    seq: u64,
    /// The last write number used.
    number: u64,
    parents: usize,
    /// A counter for generating unique names.
    fresh: usize,
}

impl World {
    fn new(parents: usize) -> Self {
        let mut world =
            Self { tree: Tree::new(Limits::DEFAULT), author: Author::default(), seq: 0, number: 0, parents, fresh: 0 };
        world.author = world.open();
        for parent in 0..parents {
            world.apply(create(format!("/parent-{parent:04}"), CreateMode::Persistent));
            for child in 0..CHILDREN {
                world.apply(create(format!("/parent-{parent:04}/child-{child:06}"), CreateMode::Persistent));
            }
        }
        world
    }

    fn open(&mut self) -> Author {
        let password = Bytes::from_static(b"0123456789abcdef");
        let open = Op::OpenSession { timeout_ms: 10_000, password, client_name: "bench".into() };
        let command = self.command(Author::default(), open);
        let Applied::Fresh { outcome: Ok(Reply::Opened { session, attachment, .. }), .. } = self.tree.apply(&command)
        else {
            panic!("failed to open a session")
        };
        let address = Identity { scheme: "ip".into(), id: "127.0.0.1".into() };
        Author { session, attachment, identities: [address].into(), ..Author::default() }
    }

    fn command(&mut self, author: Author, op: Op) -> Command {
        self.seq += 1;
        let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
        Command { lane: position, stamp_ms: 1_700_000_000_000, author, op }
    }

    /// Builds the commands of one round, outside the measurement.
    fn commands(&mut self, mut op: impl FnMut(&mut Self, usize) -> Op) -> Vec<Command> {
        (0..ROUND)
            .map(|index| {
                let op = op(self, index);
                self.command(self.author.clone(), op)
            })
            .collect()
    }

    fn apply(&mut self, op: Op) {
        let command = self.command(self.author.clone(), op);
        assert!(matches!(self.tree.apply(&command), Applied::Fresh { outcome: Ok(_), .. }));
    }

    fn parent(&self, index: usize) -> String {
        format!("/parent-{:04}", index % self.parents)
    }

    /// The path of an existing node. Consecutive indexes are far apart in memory.
    fn node(&self, index: usize) -> String {
        let index = index * 7_919 % (self.parents * CHILDREN);
        format!("/parent-{:04}/child-{:06}", index % self.parents, index / self.parents)
    }

    /// A path that has not been used before.
    fn new_node(&mut self, index: usize) -> String {
        self.fresh += 1;
        format!("{}/new-{:08}", self.parent(index * 7_919), self.fresh)
    }
}

fn data() -> Option<Bytes> {
    Some(Bytes::from_static(&[7; DATA_BYTES]))
}

fn create(path: String, mode: CreateMode) -> Op {
    Op::Create(creation(path, mode))
}

fn creation(path: String, mode: CreateMode) -> Create {
    Create { path, data: data(), mode, acl: vec![Acl::open()] }
}

fn set(path: String, version: i32) -> Op {
    Op::SetData(SetData { path, data: data(), version })
}

fn delete(path: String) -> Op {
    Op::Delete(Delete { path, version: -1 })
}

/// Measures applying prepared commands, and discards the results.
fn run(round: &mut Round, tree: &mut Tree, commands: &[Command]) {
    round.measure(commands.len() as u64, || {
        for command in commands {
            black_box(tree.apply(black_box(command)));
        }
    });
}

fn writes(suite: &mut Suite, size: &str, world: &RefCell<World>) {
    suite.case(&format!("set {size}"), |round| {
        let mut world = world.borrow_mut();
        let commands = world.commands(|world, index| set(world.node(index), -1));
        run(round, &mut world.tree, &commands);
    });
    suite.case(&format!("set numbered {size}"), |round| {
        let mut world = world.borrow_mut();
        let mut commands = world.commands(|world, index| set(world.node(index), -1));
        for command in &mut commands {
            world.number += 1;
            command.author.identities = [].into();
            command.author.write =
                Some(WriteNumber { number: world.number, answered: world.number.saturating_sub(16) });
        }
        run(round, &mut world.tree, &commands);
    });
    suite.case(&format!("set refused {size}"), |round| {
        let mut world = world.borrow_mut();
        let commands = world.commands(|world, index| set(world.node(index), 1 << 30));
        run(round, &mut world.tree, &commands);
    });
    created(suite, &format!("create {size}"), world, CreateMode::Persistent);
    created(suite, &format!("create ephemeral {size}"), world, CreateMode::Ephemeral);
    created(suite, &format!("create sequential {size}"), world, CreateMode::PersistentSequential);
    suite.case(&format!("delete {size}"), |round| {
        let mut world = world.borrow_mut();
        let creations = world.commands(|world, index| create(world.new_node(index), CreateMode::Persistent));
        let deletions = world.commands(|_, index| delete(path_of(&creations[index]).to_owned()));
        for creation in &creations {
            world.tree.apply(creation);
        }
        run(round, &mut world.tree, &deletions);
    });
    suite.case(&format!("multi of check; create; set; delete {size}"), |round| {
        let mut world = world.borrow_mut();
        let commands = world.commands(|world, index| {
            let node = world.node(index);
            let new = world.new_node(index);
            Op::Multi(vec![
                MultiOp::Check(Check { path: node.clone(), version: -1 }),
                MultiOp::Create(creation(new.clone(), CreateMode::Persistent)),
                MultiOp::SetData(SetData { path: node, data: data(), version: -1 }),
                MultiOp::Delete(Delete { path: new, version: -1 }),
            ])
        });
        run(round, &mut world.tree, &commands);
    });
    suite.case(&format!("session closed with 1000 ephemerals; each {size}"), |round| {
        let mut world = world.borrow_mut();
        let author = world.open();
        for index in 0..ROUND {
            let path = world.new_node(index);
            let command = world.command(author.clone(), create(path, CreateMode::Ephemeral));
            world.tree.apply(&command);
        }
        let close = world.command(author, Op::CloseSession { nodes_max: u32::MAX });
        round.measure(ROUND as u64, || black_box(world.tree.apply(&close)));
    });
}

/// Measures creating nodes, and deletes them after each round.
fn created(suite: &mut Suite, name: &str, world: &RefCell<World>, mode: CreateMode) {
    suite.case(name, |round| {
        let mut world = world.borrow_mut();
        let commands = world.commands(|world, index| create(world.new_node(index), mode));
        let mut paths = Vec::with_capacity(commands.len());
        round.measure(commands.len() as u64, || {
            for command in &commands {
                let Applied::Fresh { outcome: Ok(Reply::Created { path, .. }), .. } = world.tree.apply(command) else {
                    panic!("failed to create a node")
                };
                paths.push(path);
            }
        });
        for path in paths {
            world.apply(delete(path));
        }
    });
}

fn path_of(command: &Command) -> &str {
    match &command.op {
        Op::Create(create) => &create.path,
        other => panic!("{other:?}"),
    }
}

fn reads(suite: &mut Suite, size: &str, world: &RefCell<World>) {
    let world = world.borrow();
    let paths: Vec<String> = (0..ROUND).map(|index| world.node(index)).collect();
    let identities = &world.author.identities;
    suite.case(&format!("get {size}"), |round| {
        round.measure(ROUND as u64, || {
            for path in &paths {
                black_box(world.tree.get(black_box(path), identities).expect("the node exists"));
            }
        });
    });
    suite.case(&format!("stat {size}"), |round| {
        round.measure(ROUND as u64, || {
            for path in &paths {
                black_box(world.tree.stat(black_box(path), identities).expect("the node exists"));
            }
        });
    });
    suite.case(&format!("children 1000; each {size}"), |round| {
        round.measure(CHILDREN as u64, || world.tree.children("/parent-0000", identities)).expect("the node exists");
    });
}

fn snapshots(suite: &mut Suite) {
    let world = RefCell::new(World::new(20));
    let nodes = (20 * CHILDREN) as u64;
    let parts = RefCell::new(Vec::new());
    suite.case("snapshot written; each node", |round| {
        let tree = &mut world.borrow_mut().tree;
        let written = round.measure(nodes, || {
            tree.freeze();
            std::iter::from_fn(|| tree.frozen_part(500)).collect::<Vec<Bytes>>()
        });
        *parts.borrow_mut() = written;
    });
    suite.case("snapshot loaded; each node", |round| {
        round.measure(nodes, || {
            let mut loader = TreeLoader::new(Limits::DEFAULT);
            for part in parts.borrow().iter() {
                loader.add(part).expect("the snapshot is valid");
            }
            black_box(loader.finish().expect("the snapshot is valid"))
        });
    });
}
