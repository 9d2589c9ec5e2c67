use super::*;
use crate::{
    Acl, Applied, Author, Command, Create, Delete, Join, Limits, MemberId, MultiOp, Op, Reply, StreamPosition,
    TreeLoader, levels::SINGLE_NODE_LEVEL, state::nodes::Nodes,
};

const RECIPES: [&str; 7] =
    ["_c_1-lock-", "_c_1-latch-", "_c_1-lease-", "_c_1-__READ__", "_c_1-__WRIT__", "a__lock__", "a__rlock__"];
const LOCK: &str = RECIPES[0];

/// A tree whose root is the parent of a queue.
struct Queue {
    tree: Tree,
    author: Author,
    seq: u64,
}

fn node(prefix: &str, mode: CreateMode) -> Create {
    Create { path: format!("/{prefix}"), data: None, mode, acl: vec![Acl::open()] }
}

fn number(path: &str) -> u64 {
    path.rsplit(['-', '_']).next().unwrap().parse().unwrap()
}

#[test]
fn numbers_are_padded_to_ten_digits() {
    for number in (0..20).map(|power| 10_u64.pow(power)).flat_map(|number| [number - 1, number]) {
        let path = Numbering::Appended.path("/n-", number);

        assert_eq!(path, format!("/n-{number:010}"));
    }
}

impl Queue {
    fn at_level(level: u32) -> Self {
        let mut queue = Self { tree: Tree::new(Limits::DEFAULT), author: Author::default(), seq: 0 };
        queue.apply(Op::RaiseLevel { level }).unwrap();
        let open = Op::OpenSession { timeout_ms: 1, password: vec![0; 16].into(), client_name: String::new() };
        let Ok(Reply::Opened { session, attachment, .. }) = queue.apply(open) else { panic!("no session") };
        queue.author = Author { session, attachment, ..Author::default() };
        queue
    }

    fn apply(&mut self, op: Op) -> Result<Reply, Refusal> {
        self.seq += 1;
        let lane = StreamPosition { member: MemberId(1), incarnation: 1, seq: self.seq };
        let applied = self.tree.apply(&Command { lane, stamp_ms: 0, author: self.author.clone(), op });
        assert_eq!(self.tree.digest(), self.tree.digest_recomputed());
        let Applied::Fresh { outcome, .. } = applied else { panic!("{applied:?}") };
        outcome.map_err(|refused| refused.reason)
    }

    fn count_to(&mut self, created: u64) {
        self.tree.change_node(Nodes::ROOT, "/", |root| root.directory_mut().created = created);
    }

    fn create(&mut self, prefix: &str, mode: CreateMode) -> Result<String, Refusal> {
        let Reply::Created { path, .. } = self.apply(Op::Create(node(prefix, mode)))? else { panic!("no node") };
        Ok(path)
    }

    fn join(&mut self, prefix: &str) -> Result<String, Refusal> {
        self.create(prefix, CreateMode::EphemeralSequential)
    }

    fn leave(&mut self, path: String) {
        self.apply(Op::Delete(Delete { path, version: -1 })).unwrap();
    }
}

#[test]
fn empty_queue_wraps_in_every_cycle_although_its_parent_has_other_children() {
    for prefix in RECIPES {
        let mut queue = Queue::at_level(WRAP_LEVEL);
        queue.create("_requests", CreateMode::Persistent).unwrap();
        for cycles in [0, 1, 2, 10, 1_000] {
            queue.count_to(cycles * QUEUE_CYCLE + 7);
            let path = queue.join(prefix).unwrap();
            assert_eq!(path, format!("/{prefix}0000000007"));
            queue.leave(path);
        }
    }
}

#[test]
fn queue_that_is_never_empty_keeps_its_order_and_gets_no_eleventh_digit() {
    for holder in RECIPES.into_iter().chain(["lock-"]) {
        let mut queue = Queue::at_level(WRAP_LEVEL);
        let mut last = queue.join(holder).unwrap();
        for created in [QUEUE_CYCLE, 1 << 31, TEN_DIGITS_MAX] {
            queue.count_to(created);
            let next = queue.join(LOCK).unwrap();
            assert_eq!(number(&next), created);
            queue.leave(std::mem::replace(&mut last, next));
        }
        for prefix in RECIPES {
            assert_eq!(queue.join(prefix), Err(Refusal::LimitExceeded));
        }

        queue.leave(last);

        assert!(number(&queue.join(LOCK).unwrap()) < QUEUE_CYCLE);
    }
}

#[test]
fn entry_whose_second_node_has_no_number_creates_nothing() {
    let mut queue = Queue::at_level(WRAP_LEVEL);
    queue.join(LOCK).unwrap();
    queue.count_to(TEN_DIGITS_MAX);
    let nodes = queue.tree.node_count();
    let first = node(LOCK, CreateMode::EphemeralSequential);

    let joined =
        queue.apply(Op::Join(Join { first, second: "_c_1__lock__".into(), if_empty: false, is_single: false }));

    assert_eq!(joined, Err(Refusal::LimitExceeded));
    assert_eq!(queue.tree.node_count(), nodes);
}

#[test]
fn single_nodes_wrap_only_in_an_empty_queue_and_postpone_the_wrap_of_others() {
    for prefix in ["m__WRIT__", "r__READ__", "llatch-"] {
        let mut queue = Queue::at_level(SINGLE_NODE_LEVEL);
        let join = |queue: &mut Queue| {
            let first = node(prefix, CreateMode::EphemeralSequential);
            let join = Join { first, second: String::new(), if_empty: false, is_single: true };
            let Ok(Reply::Created { path, .. }) = queue.apply(Op::Join(join)) else { panic!("no node") };
            path
        };
        let holder = join(&mut queue);
        queue.count_to(QUEUE_CYCLE);

        let waiters = [queue.join(LOCK).unwrap(), join(&mut queue)];
        assert_eq!(waiters.each_ref().map(|path| number(path)), [QUEUE_CYCLE, QUEUE_CYCLE + 1]);
        waiters.into_iter().chain([holder]).for_each(|path| queue.leave(path));

        let wrapped = join(&mut queue);
        assert!(wrapped.starts_with("/0000000002") && number(&wrapped) == 2, "{wrapped}");
    }
}

#[test]
fn nodes_of_users_keep_their_numbering() {
    let mut queue = Queue::at_level(WRAP_LEVEL);
    let mut expected = TEN_DIGITS_MAX..;
    queue.count_to(expected.start);
    for prefix in ["item-", "", "block-", "door-lock-", "_c_1-release-"] {
        for mode in [CreateMode::EphemeralSequential, CreateMode::PersistentSequential] {
            let path = queue.create(prefix, mode).unwrap();
            assert_eq!(path, format!("/{prefix}{}", expected.next().unwrap()));
            queue.leave(path);
        }
    }

    let wrapped = number(&queue.join(LOCK).unwrap());

    assert_eq!(number(&queue.join("item-").unwrap()), expected.start + 1);
    assert_eq!(number(&queue.join("lock-").unwrap()), wrapped + 2, "a handwritten contender keeps its position");
}

#[test]
fn earlier_levels_neither_wrap_nor_refuse() {
    let mut queue = Queue::at_level(WRAP_LEVEL - 1);
    queue.count_to(TEN_DIGITS_MAX + 1);
    assert_eq!(number(&queue.join(LOCK).unwrap()), TEN_DIGITS_MAX + 1);
}

#[test]
fn failed_transaction_undoes_its_wrap() {
    let mut queue = Queue::at_level(WRAP_LEVEL);
    let holder = queue.join(LOCK).unwrap();
    queue.count_to(QUEUE_CYCLE);
    let delete = MultiOp::Delete(Delete { path: holder, version: -1 });
    let create = MultiOp::Create(node("_c_2-lock-", CreateMode::EphemeralSequential));

    assert_eq!(queue.apply(Op::Multi(vec![delete.clone(), create, delete])), Err(Refusal::NoNode));

    assert_eq!(number(&queue.join(LOCK).unwrap()), QUEUE_CYCLE);
}

#[test]
fn snapshot_keeps_the_wrap() {
    let mut queue = Queue::at_level(WRAP_LEVEL);
    queue.count_to(QUEUE_CYCLE);
    queue.join(LOCK).unwrap();

    let mut loader = TreeLoader::new(Limits::DEFAULT);
    queue.tree.freeze();
    while let Some(part) = queue.tree.frozen_part(100) {
        loader.add(&part).unwrap();
    }
    queue.tree = loader.finish().unwrap();

    assert_eq!(number(&queue.join(LOCK).unwrap()), 1);
}
