//! The order of the contenders in a wait queue, and which of them are granted.

use quorate_proto::{
    queue::*,
    v1::{TurnRequest, turn::State},
};

/// The node that a mutex creates for kazoo.
const SECOND: &str = "_c_6d4e51216c1780238f7b8922f8b70cae__lock__0000000002";

#[test]
fn names_sort_like_curator_after_the_sequence_counter_wraps() {
    let names = ["_c_b-lock-2147483647", "_c_c-lock-0000000003", "_c_a-lock--2147483648", "_c_d-lock--2147483647"];

    assert_eq!(
        Label::LOCK.in_order(names),
        ["_c_d-lock--2147483647", "_c_a-lock--2147483648", "_c_c-lock-0000000003", "_c_b-lock-2147483647"]
    );
}

#[test]
fn uuid_prefix_does_not_affect_the_order() {
    let names = [
        "_c_ffffffff-ffff-4fff-8fff-ffffffffffff-lock-0000000001",
        "_c_00000000-0000-4000-8000-000000000000-lock-0000000002",
    ];

    assert_eq!(Label::LOCK.in_order(names), names);
}

#[test]
fn name_with_several_labels_is_parsed_by_the_last_one() {
    assert_eq!(Label::of("_c_x-lock-lock-0000000007"), Some((Label::LOCK, "0000000007")));
    assert_eq!(Label::of("_c_x-lock-a__lock__0000000007"), Some((Label::KAZOO_LOCK, "0000000007")));
    assert_eq!(Label::of("no label 0000000007"), None);
}

#[test]
fn contenders_from_all_client_libraries_sort_by_sequence_number() {
    let names = [
        "fe0192837465564738291098afbecd01__lock__0000000001",
        "lock-0000000002",
        "_c_x-latch-0000000003",
        "000192837465564738291098afbecd01__rlock__0000000004",
        "_c_x-__WRIT__0000000005",
        "_c_x-__READ__0000000006",
        "_c_0123456789abcdef0123456789abcdef-lock-0000000007",
    ];
    let mut mixed = names;
    mixed.reverse();

    assert_eq!(Label::LOCK.in_order(mixed), names);
}

#[test]
fn children_that_are_not_contenders_are_ignored() {
    let names = ["stray", "lock-", "lock-123", "0000000001", "locks", "leases", SECOND];

    assert_eq!(Label::LOCK.in_order(names), Vec::<String>::new());
    // A lease of kazoo's semaphore.
    assert_eq!(Label::LOCK.in_order(["0a1b2c3d4e5f60718293a41234567890"]), Vec::<String>::new());
}

#[test]
fn foreign_contenders_that_ignore_our_entries_are_detected() {
    let ours = "_c_6d4e5121-6c17-8023-8f7b-8922f8b70cae-";
    let lock = format!("{ours}lock-0000000001");
    let latch = format!("{ours}latch-0000000001");
    let java = "_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-";
    let javas_lock = format!("{java}lock-0000000001");
    let javas_latch = format!("{java}latch-0000000001");
    let kazoo = "fe0192837465564738291098afbecd01__lock__0000000001";
    let writer = format!("{java}__WRIT__0000000001");

    for (name, by_a_lock, by_an_election) in [
        (lock.as_str(), true, true),
        (&latch, true, true),
        (SECOND, true, true),
        (&javas_lock, true, false),
        (&javas_latch, false, true),
        ("_c_0123456789abcdef0123456789abcdef-lock-0000000001", true, false),
        (kazoo, true, false),
        (&writer, false, false),
        ("stray", true, true),
    ] {
        assert_eq!(!Label::LOCK.is_disregarded_by(name), by_a_lock, "{name}");
        assert_eq!(!Label::LATCH.is_disregarded_by(name), by_an_election, "{name}");
    }
}

/// The positions of the granted contenders in a queue with these labels and a limit of 3.
fn granted(labels: &[&str], permits_taken: u64) -> Vec<usize> {
    let name = |(at, label)| format!("_c_{:08}-0000-8000-8000-000000000000-{label}{at:010}", 99 - at);
    let names: Vec<_> = labels.iter().enumerate().map(name).collect();
    let queue = Queue::new(&names);
    let request = TurnRequest { nodes: 1, limit: 3, ..TurnRequest::default() };
    let state = |at: usize| queue.turn(prefix_of(&names[at]), &request, permits_taken).state();
    (0..names.len()).filter(|at| state(*at) == State::Granted).collect()
}

#[test]
fn only_compatible_contenders_at_the_front_are_granted() {
    assert_eq!(granted(&["latch-", "lock-", "__READ__"], 0), [0]);
    assert_eq!(granted(&["__READ__", "__READ__", "__WRIT__", "__READ__"], 0), [0, 1]);
    assert_eq!(granted(&["lease-", "lock-", "lease-", "lease-", "lease-"], 0), [0, 1, 2, 3]);
}

#[test]
fn waiters_for_one_permit_share_the_free_ones_but_do_not_pass_other_waiters() {
    assert_eq!(granted(&[ONE_PERMIT; 4], 0), [0, 1, 2]);
    assert_eq!(granted(&[ONE_PERMIT; 4], 1), [0, 1]);
    assert_eq!(granted(&[ONE_PERMIT; 4], u64::MAX), [0]);
    assert_eq!(granted(&[ONE_PERMIT, "lock-", ONE_PERMIT], 0), [0]);
}

#[test]
fn predecessor_is_named_only_between_adjacent_entries_of_a_mutex() {
    let name = |id: u8, label: &str| format!("_c_0000000{id}-0000-8000-8000-000000000000-{label}000000000{id}");
    let predecessor = |ahead: &[String], label: &str| {
        let own = name(9, label);
        let queue = Queue::new(ahead.iter().chain([&own]));
        queue.turn(prefix_of(&own), &TurnRequest { nodes: 1, ..TurnRequest::default() }, 0).predecessor
    };
    let mutexes = [name(1, "lock-"), name(3, "lock-")];

    assert_eq!(predecessor(&mutexes, "lock-"), mutexes[1]);
    assert_eq!(predecessor(&[], "lock-"), "");
    for label in ["__READ__", "__WRIT__", "latch-", ONE_PERMIT] {
        assert_eq!(predecessor(&mutexes, label), "", "{label}");
        assert_eq!(predecessor(&[name(1, "lock-"), name(3, label)], "lock-"), "", "{label}");
    }
    let incompatible = "_c_00000000-0000-4000-8000-000000000000-latch-0000000000".to_owned();
    assert_eq!(predecessor(&[incompatible, name(1, "lock-")], "lock-"), "");
}

/// The name that the server gives a single node.
fn single(role: Role, at: usize) -> String {
    let prefix = Single { role, id: &format!("{:032}", 99 - at), description: "" }.prefix();
    let writer = if role == Role::Latch { format!("__WRIT__{at:010}") } else { String::new() };
    format!("{at:010}{prefix}{at:010}{writer}__lock__{at:010}")
}

fn turn_of(name: &str, names: &[String]) -> quorate_proto::v1::Turn {
    Queue::new(names).turn(prefix_of(name), &TurnRequest { nodes: 1, limit: 3, ..TurnRequest::default() }, 0)
}

#[test]
fn single_nodes_are_granted_by_their_roles() {
    let granted = |roles: &[Role]| -> Vec<usize> {
        let names: Vec<_> = roles.iter().enumerate().map(|(at, role)| single(*role, at)).collect();
        (0..names.len()).filter(|at| turn_of(&names[*at], &names).state() == State::Granted).collect()
    };

    assert_eq!(granted(&[Role::Latch, Role::Mutex, Role::Selector, Role::Reader]), [0]);
    assert_eq!(granted(&[Role::Reader, Role::Reader, Role::Writer, Role::Reader]), [0, 1]);
    assert_eq!(granted(&[Role::OnePermit; 4]), [0, 1, 2]);
    assert_eq!(granted(&[Role::OnePermit, Role::Mutex, Role::OnePermit]), [0]);
}

#[test]
fn both_layouts_share_a_queue() {
    let old = "_c_6d4e5121-6c17-8023-8f7b-8922f8b70cae-lock-0000000001".to_owned();
    let names = [single(Role::Mutex, 0), old, SECOND.to_owned(), single(Role::Mutex, 3)];

    let turns = [0, 1, 3].map(|at| turn_of(&names[at], &names));

    assert_eq!(turns.each_ref().map(|turn| turn.ahead), [0, 1, 2]);
    assert_eq!(turns.each_ref().map(|turn| &*turn.predecessor), ["", &names[0], &names[1]]);
}

#[test]
fn no_other_client_is_incompatible_with_a_single_node() {
    for role in [Role::Mutex, Role::Selector, Role::Latch, Role::Writer, Role::Reader] {
        for other in ["_c_x-lock-", "_c_x-latch-", "_c_x-__READ__", "_c_x-__WRIT__", "fe__lock__", "fe__rlock__"] {
            let names = [single(role, 0), format!("{other}0000000001")];
            let turn = turn_of(&names[0], &names);
            assert_eq!((turn.state(), &*turn.incompatible), (State::Granted, ""), "{names:?}");
        }
    }
}

#[test]
fn single_node_is_found_by_its_prefix_until_it_is_removed() {
    let name = single(Role::Latch, 7);
    let prefix = prefix_of(&name);
    let mut queue = Queue::new([&name, &single(Role::Latch, 8)]);

    assert!(has_prefix(&name, prefix) && has_prefix(&name, "0000000007") && !has_prefix(&name, "l"));
    assert_eq!(queue.names(prefix).map(|name| &**name).collect::<Vec<_>>(), [&name]);
    assert_eq!(queue.remove(&name).len(), 1);
    assert_eq!(queue.names(prefix).count(), 0);
}

#[test]
fn names_that_merely_contain_a_label_are_not_those_of_a_recipe() {
    let recipes = [
        "_c_x-lock-",
        "_c_x-latch-",
        "_c_x-lease-",
        "lock-",
        "guid-lock-",
        "fe__lock__",
        "fe__rlock__",
        "_c_x-__READ__",
    ];
    for prefix in recipes {
        assert!(is_of_recipe(&format!("{prefix}0000000001")), "{prefix}");
    }
    assert!(is_of_recipe(&single(Role::Mutex, 1)));
    for name in ["time-clock-1790000001", "block-0000000001", "release-1790000001"] {
        assert!(!is_of_recipe(name), "{name}");
    }
}
