//! Runs the outbox against the tree in every order of writes, reconnects, late commits and a disk that fills up.
//!
//! A state is plain data, from which each step rebuilds the real outbox or tree. Only the server's rule for declining
//! writes is copied, from `sidecar/src/session/attachment.rs`.

use quorate_testkit::explore::{System, explore};
use quorate_tree::{self as tree, Applied, Author, Command, MemberId, SessionId, StreamPosition, Tree, WriteNumber};

use super::*;

/// Each frame has one write, as with large values, so a reply can arrive before the next write is resent.
const FRAME_BYTES: usize = 64;

/// A write. Its `id` counts the caller's writes from 1.
#[derive(Clone, Copy, Hash)]
struct Request {
    id: u8,
    seq: u64,
    write: u64,
    answered: u64,
}

#[derive(Clone, Copy, Hash)]
enum Logged {
    Attach,
    Write { request: Request, attachment: u64 },
}

#[derive(Clone, Copy, Hash)]
enum Response {
    /// The version that the write produced.
    Written(usize),
    DiskFull,
}

/// The fields of the outbox that change.
#[derive(Clone, Default, Hash)]
struct Saved {
    waiting: Vec<Request>,
    sent: Vec<Request>,
    next_seq: u64,
    next_write: u64,
    answered: u64,
    declined: Option<u64>,
}

#[derive(Clone, Default, Hash)]
struct Connection {
    attachment: u64,
    first_write: u64,
    declined_from: Option<u64>,
    /// The requests that the server has received, and whether it has declined each.
    received: VecDeque<(Request, bool)>,
    responses: VecDeque<(u64, Response)>,
}

#[derive(Clone, Default, Hash)]
struct State {
    saved: Saved,
    connection: Connection,
    log: Vec<Logged>,
    /// The proposals of closed connections that can still commit.
    late: VecDeque<Logged>,
    last_id: u8,
    reconnects: u8,
    /// The disk is full while this is 1.
    disk_changes: u8,
    /// The first write that the caller started after the disk had space again and all earlier writes had finished.
    must_succeed_from: Option<u8>,
    applied: Vec<u8>,
    rejected: Vec<u8>,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Send,
    Commit,
    CommitLate,
    Receive,
    Reconnect,
    ChangeDisk,
}

impl System for State {
    type Step = Step;

    fn after(mut self, step: Step) -> Option<Self> {
        match step {
            Step::Write if self.last_id < 3 => {
                self.last_id += 1;
                if self.disk_changes == 2 && self.saved.waiting.is_empty() && self.saved.sent.is_empty() {
                    self.must_succeed_from.get_or_insert(self.last_id);
                }
                self.saved.waiting.push(Request { id: self.last_id, seq: 0, write: 0, answered: 0 });
            }
            Step::Send => self.send()?,
            Step::Commit => {
                let (request, is_declined) = self.connection.received.pop_front()?;
                let attachment = self.connection.attachment;
                let response = match (!is_declined).then(|| self.commit(Logged::Write { request, attachment })) {
                    None => Response::DiskFull,
                    Some(Ok(tree::Reply::Stat(stat))) => Response::Written(stat.version as usize),
                    Some(_) => return Some(Self { violation: Some("the tree rejects a write number"), ..self }),
                };
                self.connection.responses.push_back((request.seq, response));
            }
            Step::CommitLate => {
                let write = self.late.pop_front()?;
                if self.commit(write).is_err() {
                    // It had no effect, and would only multiply the states.
                    self.log.pop();
                }
            }
            Step::Receive => self.receive()?,
            Step::Reconnect if self.reconnects < 2 => {
                self.reconnects += 1;
                self.attach();
            }
            Step::ChangeDisk if self.disk_changes < 2 => self.disk_changes += 1,
            Step::Write | Step::Reconnect | Step::ChangeDisk => return None,
        }
        Some(self)
    }

    fn violation(&self) -> Option<&'static str> {
        if !self.applied.is_sorted_by(|earlier, later| earlier < later) {
            Some("a write is applied twice or out of order")
        } else if self.rejected.iter().any(|id| self.applied.contains(id)) {
            Some("a rejected write is applied")
        } else if self.must_succeed_from.is_some_and(|first| self.rejected.iter().any(|id| *id >= first)) {
            Some("a write is rejected although the disk has space")
        } else if self.saved.sent.is_empty() && self.saved.declined.is_some() {
            Some("the outbox never sends again")
        } else {
            self.violation
        }
    }
}

impl State {
    fn attach(&mut self) {
        let Connection { received, attachment, .. } = std::mem::take(&mut self.connection);
        let proposed = received.into_iter().filter(|(_, is_declined)| !is_declined);
        self.late.extend(proposed.map(|(request, _)| Logged::Write { request, attachment }));
        let Ok(tree::Reply::Attached { attachment, next_write, .. }) = self.commit(Logged::Attach) else {
            panic!("the session exists")
        };
        self.connection = Connection { attachment, first_write: next_write, ..Connection::default() };
        self.saved.run(|outbox, _| {
            outbox.end_stream();
            outbox.begin_stream();
            outbox.open(&attached(next_write), Vec::new()).unwrap();
        });
    }

    fn send(&mut self) -> Option<()> {
        let frame = self.saved.run(|_, stream| try_frame(stream))?;
        assert_eq!(frame.requests.len(), 1);
        let request = Request::of(&frame.requests[0]);
        let Connection { first_write, declined_from, received, .. } = &mut self.connection;
        let is_new = request.write >= *first_write;
        if is_new && declined_from.is_none_or(|from| request.write <= from) {
            *declined_from = (self.disk_changes == 1).then_some(request.write);
        }
        received.push_back((request, is_new && declined_from.is_some()));
        Some(())
    }

    fn receive(&mut self) -> Option<()> {
        let (seq, response) = self.connection.responses.pop_front()?;
        let reply = match response {
            Response::Written(_) => v1::Reply { seq, zxid: 1, result: Some(reply::Result::Stat(v1::Stat::default())) },
            Response::DiskFull => disk_full(seq),
        };
        let Settled::Reply(entry, _) = self.saved.run(|outbox, _| outbox.flight().settle(reply)) else {
            panic!("the replies are in order")
        };
        let id = Request::of(&entry.request).id;
        match response {
            Response::Written(version) if self.applied[version - 1] == id => {}
            Response::Written(_) => self.violation = Some("a caller receives the outcome of another write"),
            Response::DiskFull => self.rejected.push(id),
        }
        Some(())
    }

    fn commit(&mut self, next: Logged) -> tree::Outcome {
        let mut tree = Tree::new(tree::Limits::DEFAULT);
        let open = tree::Op::OpenSession { timeout_ms: 10_000, password: password(), client_name: String::new() };
        let Ok(tree::Reply::Opened { session, .. }) = apply(&mut tree, Author::default(), open) else {
            panic!("the tree is empty")
        };
        for earlier in &self.log {
            drop(earlier.apply_to(&mut tree, session));
        }
        let outcome = next.apply_to(&mut tree, session);
        self.log.push(next);
        let (data, stat) = tree.get("/", &[]).unwrap();
        if stat.version as usize > self.applied.len() {
            self.applied.push(data.unwrap()[0]);
        }
        outcome
    }
}

impl Saved {
    fn run<T>(&mut self, call: impl FnOnce(&Arc<Outbox>, &mut Outgoing) -> T) -> T {
        let (outbox, mut stream) = outbox();
        let mut callers = Vec::new();
        let mut entry = |&Request { id, seq, write, answered }: &Request| {
            let (caller, reply) = oneshot::channel();
            callers.push(reply);
            let op = Op::SetData(v1::SetDataRequest { path: format!("{id:08}"), ..v1::SetDataRequest::default() });
            let entry = Entry::new(op, Waiter::Caller(caller));
            Entry { request: v1::Request { seq, write, answered, ..entry.request }, ..entry }
        };
        outbox.waiting.lock().entries = self.waiting.iter().map(&mut entry).collect();
        let mut flight = outbox.flight();
        flight.sent = self.sent.iter().map(&mut entry).collect();
        flight.in_flight = self.sent.len() as u64;
        flight.next_seq = self.next_seq;
        flight.next_write = self.next_write;
        flight.answered = self.answered;
        flight.declined = self.declined;
        flight.frame_bytes_max = FRAME_BYTES;
        drop(flight);

        let result = call(&outbox, &mut stream);

        let requests = |entries: &VecDeque<Entry>| entries.iter().map(|entry| Request::of(&entry.request)).collect();
        let Flight { ref sent, next_seq, next_write, answered, declined, .. } = *outbox.flight();
        let waiting = requests(&outbox.waiting.lock().entries);
        *self = Self { waiting, sent: requests(sent), next_seq, next_write, answered, declined };
        result
    }
}

impl Request {
    fn of(request: &v1::Request) -> Self {
        let Some(Op::SetData(set)) = &request.op else { panic!("all requests are writes") };
        Self { id: set.path.parse().unwrap(), seq: request.seq, write: request.write, answered: request.answered }
    }
}

impl Logged {
    fn apply_to(self, tree: &mut Tree, session: SessionId) -> tree::Outcome {
        let Self::Write { request, attachment } = self else {
            let attach = tree::Op::AttachSession { session, password: password(), timeout_ms: 10_000 };
            return apply(tree, Author::default(), attach);
        };
        let write = Some(WriteNumber { number: request.write, answered: request.answered });
        let set = tree::SetData { path: "/".into(), data: Some(vec![request.id].into()), version: -1 };
        apply(tree, Author { session, attachment, write, ..Author::default() }, tree::Op::SetData(set))
    }
}

fn apply(tree: &mut Tree, author: Author, op: tree::Op) -> tree::Outcome {
    let member = MemberId(1);
    let lane = StreamPosition { member, incarnation: 1, seq: tree.next_in_lane(member, 1).unwrap() };
    let Applied::Fresh { outcome, .. } = tree.apply(&Command { lane, stamp_ms: 0, author, op }) else {
        panic!("the proposal is the next one")
    };
    outcome
}

fn password() -> Bytes {
    Bytes::from_static(&[7; 16])
}

#[test]
#[ignore = "second tier: long"]
fn every_interleaving_applies_writes_once_and_reports_their_own_outcomes() {
    use Step::*;
    let mut first = State { saved: Saved { next_write: 1, ..Saved::default() }, ..State::default() };
    first.attach();

    let states = explore(first, &[Write, Send, Commit, CommitLate, Receive, Reconnect, ChangeDisk]);

    println!("{states} states");
    assert!(states > 10_000);
}
