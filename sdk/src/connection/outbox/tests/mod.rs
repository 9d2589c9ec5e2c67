mod interleavings;

use futures_util::FutureExt as _;
use futures_util::StreamExt as _;

use super::*;

fn outbox() -> (Arc<Outbox>, Outgoing) {
    let outbox = Arc::new(Outbox::new(100, Clock::default()));
    let mut stream = outbox.begin_stream();
    assert_eq!(try_frame(&mut stream), None);
    outbox.open(&attached(1), Vec::new()).unwrap();
    (outbox, stream)
}

fn attached(next_write: u64) -> v1::Attached {
    v1::Attached { next_write, inflight_max: 64, frame_bytes_max: 1 << 20, ..v1::Attached::default() }
}

fn set(outbox: &Outbox) {
    let op = Op::SetData(v1::SetDataRequest { path: "/a".into(), ..v1::SetDataRequest::default() });
    outbox.push(Entry::new(op, Waiter::Stream)).unwrap();
}

fn next_frame(stream: &mut Outgoing) -> v1::ClientFrame {
    try_frame(stream).expect("there is something to send")
}

/// Polls twice: the first poll lets others add to the frame.
fn try_frame(stream: &mut Outgoing) -> Option<v1::ClientFrame> {
    let frame = stream.next().now_or_never().or_else(|| stream.next().now_or_never())?;
    Some(v1::ClientFrame::decode(frame.expect("the stream is open")).unwrap())
}

fn writes(frame: &v1::ClientFrame) -> Vec<u64> {
    frame.requests.iter().map(|request| request.write).collect()
}

fn disk_full(seq: u64) -> v1::Reply {
    let refused = v1::RefusedReply { reason: v1::Refusal::DiskFull.into(), ..v1::RefusedReply::default() };
    v1::Reply { seq, zxid: 1, result: Some(reply::Result::Refused(refused)) }
}

#[test]
fn declined_write_number_is_reused_once_in_flight_writes_are_answered() {
    let (outbox, mut stream) = outbox();
    (0..3).for_each(|_| set(&outbox));
    assert_eq!(writes(&next_frame(&mut stream)), [1, 2, 3]);
    let done = v1::Reply { seq: 1, zxid: 1, result: Some(reply::Result::Stat(v1::Stat::default())) };
    drop(outbox.flight().settle(done));

    drop(outbox.flight().settle(disk_full(2)));
    set(&outbox);
    assert_eq!(try_frame(&mut stream), None, "write 3 is in flight, and will be declined as well");
    drop(outbox.flight().settle(disk_full(3)));

    let frame = next_frame(&mut stream);
    assert_eq!((writes(&frame), frame.requests[0].answered), (vec![2], 1));
}

#[test]
fn writes_after_a_declined_write_are_renumbered_on_reconnect() {
    let (outbox, mut stream) = outbox();
    let mut replies = Vec::new();
    for _ in 0..3 {
        let op = Op::SetData(v1::SetDataRequest { path: "/a".into(), ..v1::SetDataRequest::default() });
        let (caller, reply) = oneshot::channel();
        outbox.push(Entry::new(op, Waiter::Caller(caller))).unwrap();
        replies.push(reply);
    }
    assert_eq!(writes(&next_frame(&mut stream)), [1, 2, 3]);
    drop(outbox.flight().settle(disk_full(1)));

    outbox.end_stream();
    let mut stream = outbox.begin_stream();
    outbox.open(&attached(1), Vec::new()).unwrap();

    assert_eq!(writes(&next_frame(&mut stream)), [1, 2]);
}

#[test]
fn cancelled_release_is_still_sent_before_later_requests() {
    let (outbox, mut stream) = outbox();
    let entry = "/key/_c_1-lock-0000000000";
    let release = crate::connection::janitor::delete_entry(&Default::default(), entry).unwrap();
    let other = Op::Delete(v1::DeleteRequest { path: "/a".into(), ..v1::DeleteRequest::default() });
    // The same write is no release if an application sends it.
    for (cancelled, outlives_caller) in [(other, false), (release.clone(), false), (release.clone(), true)] {
        let entry = Entry::new(cancelled, Waiter::Caller(oneshot::channel().0));
        outbox.push(Entry { outlives_caller, ..entry }).unwrap();
    }
    set(&outbox);

    let frame = next_frame(&mut stream);

    assert_eq!(writes(&frame), [1, 2]);
    assert_eq!(frame.requests[0].op, Some(release));
}
