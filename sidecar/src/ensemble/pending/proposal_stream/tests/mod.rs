mod interleavings;

use quorate_tree::{Reply, Zxid};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::*;
use crate::{ensemble::codec::command::decode_head, replica::Settled};

const ME: MemberId = MemberId(3);

fn stream() -> ProposalStream {
    ProposalStream::new(ME, 7)
}

fn propose(stream: &ProposalStream) -> oneshot::Receiver<Settled> {
    let (ticket, settled) = oneshot::channel();
    stream.propose(vec![NewProposal::new(
        Author::default(),
        Op::CloseSession { nodes_max: 1 },
        Completion::Ticket(ticket),
    )]);
    settled
}

fn seqs(frame: &[Bytes]) -> Vec<u64> {
    frame.iter().map(|proposal| decode_head(proposal).unwrap().position.seq).collect()
}

fn is(ticket: &mut oneshot::Receiver<Settled>, expected: TryRecvError) -> bool {
    ticket.try_recv().is_err_and(|error| error == expected)
}

fn of(seq: u64) -> StreamPosition {
    StreamPosition { member: ME, incarnation: 7, seq }
}

#[test]
fn proposals_are_sent_once_in_order_and_resent_after_rewind() {
    let stream = stream();
    let _tickets = [propose(&stream), propose(&stream), propose(&stream)];

    let first = seqs(&stream.next_frame());
    let nothing = stream.next_frame();
    drop(stream.take(&of(1)));
    stream.rewind();
    let again = seqs(&stream.next_frame());

    assert_eq!(first, [1, 2, 3]);
    assert!(nothing.is_empty());
    assert_eq!(again, [2, 3]);
}

#[test]
fn applying_a_proposal_completes_only_that_proposal() {
    let stream = stream();
    let mut first = propose(&stream);
    let mut second = propose(&stream);

    let Some(Completion::Ticket(ticket)) = stream.take(&of(1)) else { panic!() };
    ticket.send(Settled { zxid: Zxid(5), outcome: Ok(Reply::Done), denial: None, turn: None }).unwrap();

    assert_eq!(first.try_recv().unwrap().zxid, Zxid(5));
    assert!(second.try_recv().is_err());
    assert!(stream.take(&of(1)).is_none(), "the proposal is no longer pending");
}

#[test]
fn proposal_of_another_incarnation_or_member_completes_nothing() {
    let stream = stream();
    let _ticket = propose(&stream);

    assert!(stream.take(&StreamPosition { member: ME, incarnation: 6, seq: 1 }).is_none());
    assert!(stream.take(&StreamPosition { member: MemberId(1), incarnation: 7, seq: 1 }).is_none());
    assert_eq!(stream.oldest(), Some(1));
}

#[test]
fn snapshot_drops_the_proposals_it_covers_and_keeps_the_rest() {
    let stream = stream();
    let mut first = propose(&stream);
    let mut second = propose(&stream);
    let mut third = propose(&stream);
    stream.next_frame();

    stream.skip_to(&interleavings::Table { disk: 0, stream: Some((7, 3)) }.to_tree(), 0);

    assert!(is(&mut first, TryRecvError::Closed));
    assert!(is(&mut second, TryRecvError::Closed));
    assert!(is(&mut third, TryRecvError::Empty));
    assert_eq!(stream.oldest(), Some(3));
    assert!(!stream.has_unsent());
}

#[test]
fn frames_are_size_limited_and_oversized_proposal_is_sent_alone() {
    let stream = stream();
    let large = |bytes: usize| {
        Op::SetData(quorate_tree::SetData { path: "/a".into(), data: Some(vec![0; bytes].into()), version: -1 })
    };
    for bytes in [2 * FRAME_BYTES_MAX, FRAME_BYTES_MAX / 2, FRAME_BYTES_MAX / 3, FRAME_BYTES_MAX / 2] {
        stream.propose(vec![NewProposal::new(Author::default(), large(bytes), Completion::Nobody)]);
    }

    let frames: Vec<_> = std::iter::repeat_with(|| seqs(&stream.next_frame())).take(4).collect();

    assert_eq!(frames, [vec![1], vec![2, 3], vec![4], vec![]]);
}

#[test]
fn proposals_wait_for_the_announcement_the_registration_and_the_initial_no_op() {
    let stream = ProposalStream::for_member(ME, 7);
    let follow = |disk, position| stream.follow(&interleavings::Table { disk, stream: position }.to_tree(), 1);
    let _ticket = propose(&stream);
    assert!(!stream.has_unsent());

    follow(2, None);
    stream.announce();
    assert!(!stream.has_unsent());
    follow(1, None);
    assert_eq!(seqs(&stream.next_frame()), [1]);
    drop(stream.take(&of(1)));
    follow(1, Some((7, 2)));

    assert_eq!(seqs(&stream.next_frame()), [2]);
}

#[test]
fn close_drops_pending_and_later_completions() {
    let stream = stream();
    let mut before = propose(&stream);

    stream.close();
    let mut after = propose(&stream);

    assert!(is(&mut before, TryRecvError::Closed));
    assert!(is(&mut after, TryRecvError::Closed));
    assert!(stream.next_frame().is_empty());
}
