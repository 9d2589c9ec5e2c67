//! Tests of paginated child lists.

use std::collections::BTreeSet;

use quorate_tree::{CreateMode, Limits, Op, Refusal, Tree};

use crate::driver::{Driver, delete};

/// A child name. The lengths vary by about a factor of a hundred.
fn name(at: usize) -> String {
    format!("{at}-{}", "x".repeat(at % 100))
}

fn family(count: usize) -> (Driver, quorate_tree::Author) {
    let mut driver = Driver::new();
    let author = driver.open();
    driver.create(&author, "/p", CreateMode::Persistent);
    for at in 0..count {
        driver.create(&author, &format!("/p/{}", name(at)), CreateMode::Persistent);
    }
    (driver, author)
}

#[test]
#[ignore = "second tier: long"]
fn pages_list_every_child_once_within_the_size_limit() {
    let (driver, _) = family(1000);
    for bytes_max in [1, 100, 5000, 1 << 20] {
        let mut listed = Vec::new();
        let mut from = 0;
        let mut pieces = 0;
        loop {
            let piece = driver.tree.child_piece("/p", &[], from, bytes_max).unwrap();
            assert_eq!((piece.from, piece.stat), (from, driver.stat("/p")));
            assert!(piece.names.bytes() < bytes_max + 104, "only the last name may exceed the limit");
            listed.extend(piece.names.into_sorted());
            from = piece.next;
            pieces += 1;
            if from == 0 {
                break;
            }
        }

        listed.sort();
        assert_eq!(listed, driver.children("/p"));
        assert_eq!(pieces == 1, bytes_max == 1 << 20, "{pieces} pieces");
    }
}

#[test]
#[ignore = "second tier: long"]
fn surviving_children_are_listed_once_despite_writes_between_pages() {
    let (mut driver, author) = family(600);
    let stays: BTreeSet<String> = (0..600).filter(|at| at % 3 == 0).map(name).collect();
    let mut listed = Vec::new();
    let mut from = 0;
    for round in 0.. {
        let piece = driver.tree.child_piece("/p", &[], from, 500).unwrap();
        listed.extend(piece.names.into_sorted());
        from = piece.next;
        if from == 0 {
            break;
        }
        for at in (round * 20..round * 20 + 20).filter(|at| at % 3 != 0 && *at < 600) {
            driver.accepted(&author, Op::Delete(delete(&format!("/p/{}", name(at)), -1)));
            driver.create(&author, &format!("/p/new-{round}-{at}"), CreateMode::Persistent);
        }
    }

    for name in &stays {
        assert_eq!(listed.iter().filter(|listed| *listed == name).count(), 1, "{name}");
    }
}

#[test]
fn cursor_from_another_replica_restarts_the_listing() {
    let (one, _) = family(100);
    let (other, _) = family(100);
    let place = one.tree.child_piece("/p", &[], 0, 100).unwrap().next;
    assert_ne!(place, 0);

    let piece = other.tree.child_piece("/p", &[], place, 100).unwrap();

    assert_eq!(piece, other.tree.child_piece("/p", &[], 0, 100).unwrap());
    assert_eq!(piece.from, 0);
}

#[test]
fn childless_node_has_one_empty_page_and_missing_node_fails() {
    let tree = Tree::new(Limits::DEFAULT);

    let piece = tree.child_piece("/zookeeper/quota", &[], 0, 100).unwrap();

    assert!(piece.names.is_empty() && piece.next == 0);
    assert_eq!(tree.child_piece("/missing", &[], 0, 100).unwrap_err().reason, Refusal::NoNode);
}
