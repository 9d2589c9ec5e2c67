//! A scripted member. The test decides each item that it sends on the session stream.
//!
//! It reproduces what is hard to trigger on a real member: lost or delayed replies, broken streams, `Goodbye`
//! messages and unanswered heartbeats. Everything else is tested on real members.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{Client, ClientBuilder};
use quorate_proto::v1::{self, reply, request::Op, server_item::Item, session_server};
pub(crate) use quorate_testkit::wait::{PATIENCE, eventually, soon};
use tokio::{net::TcpListener, sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Request, Response, Status, Streaming, transport::Server};

/// A gRPC server that hands each session stream to the test.
pub(crate) struct Peer {
    address: SocketAddr,
    streams: mpsc::Receiver<Conn>,
    server: JoinHandle<()>,
    probes: Arc<Probes>,
}

/// The requests to resume session 0, with which a client searches for a better server.
#[derive(Default)]
struct Probes {
    count: AtomicU64,
    pass: AtomicBool,
}

impl Peer {
    pub(crate) async fn start() -> Self {
        // Avoid port 0: it could reuse the port of a stopped peer, which another test's client may still connect to.
        let address = SocketAddr::from(([127, 0, 0, 1], quorate_sidecar::testing::free_port()));
        let listener = TcpListener::bind(address).await.unwrap();
        // When this channel is full, attach requests wait, as they do on a slow member.
        let (taken, streams) = mpsc::channel(16);
        let probes = Arc::<Probes>::default();
        let service = session_server::SessionServer::new(Service { taken, probes: probes.clone() });
        let server = Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener));
        let server = tokio::spawn(async move { server.await.unwrap() });
        Self { address, streams, server, probes }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns a builder with a long session timeout. On drop, the client does not wait for its session to close.
    pub(crate) fn client(&self) -> ClientBuilder {
        Client::builder(self.endpoint()).session_timeout(Duration::from_secs(20)).close_timeout(Duration::ZERO)
    }

    /// Waits for a client to open a stream.
    pub(crate) async fn stream(&mut self) -> Conn {
        soon("a stream", self.streams.recv()).await.expect("the server runs")
    }

    /// Builds the client, and grants it session 7.
    pub(crate) async fn opened(&mut self, builder: ClientBuilder) -> (Client, Conn) {
        let client = builder.build().unwrap();
        let conn = self.stream().await;
        assert_eq!(conn.attach.resume, None);
        conn.attached(1).await;
        soon("being ready", client.ready(PATIENCE)).await.unwrap();
        (client, conn)
    }

    /// Asserts that no stream is opened for this long.
    pub(crate) async fn assert_no_stream(&mut self, time: Duration) {
        let opened = tokio::time::timeout(time, self.streams.recv()).await;
        assert!(opened.is_err(), "a stream was opened: {:?}", opened.unwrap().map(|conn| conn.attach));
    }

    pub(crate) fn probes(&self) -> u64 {
        self.probes.count.load(Ordering::Relaxed)
    }

    /// Answers further probes as a member does that is in contact with the quorum.
    pub(crate) fn pass_probes(&self) {
        self.probes.pass.store(true, Ordering::Relaxed);
    }

    /// Stops the server.
    pub(crate) fn vanish(&self) {
        self.server.abort();
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

struct Service {
    taken: mpsc::Sender<Conn>,
    probes: Arc<Probes>,
}

#[tonic::async_trait]
impl session_server::Session for Service {
    type AttachStream = ReceiverStream<Result<v1::ServerFrame, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.expect("the client sends a first frame");
        let attach = first.attach.expect("the first frame attaches");
        if attach.resume == Some(v1::SessionKey::default()) {
            self.probes.count.fetch_add(1, Ordering::Relaxed);
            let code = if self.probes.pass.load(Ordering::Relaxed) { Code::NotFound } else { Code::Unavailable };
            return Err(Status::with_details(code, "probe", "details".into()));
        }
        // When this channel is full, the test waits for the client, as a member would.
        let (replies, outgoing) = mpsc::channel(1024);
        let (arrived, requests) = mpsc::channel(4096);
        let mute = Arc::new(AtomicBool::new(false));
        let zxid = Arc::new(AtomicU64::new(1));
        let reader = Reader { arrived, replies: replies.downgrade(), mute: mute.clone() };
        tokio::spawn(reader.run(frames, first.requests));
        let conn = Conn { attach, requests, replies, mute, zxid };
        self.taken.send(conn).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

/// Answers heartbeats, and forwards all other requests to the test.
struct Reader {
    arrived: mpsc::Sender<v1::Request>,
    /// Weak, because the test owns the stream. Once it drops the `Conn`, heartbeats must go unanswered.
    replies: mpsc::WeakSender<Result<v1::ServerFrame, Status>>,
    mute: Arc<AtomicBool>,
}

impl Reader {
    async fn run(self, mut frames: Streaming<v1::ClientFrame>, first: Vec<v1::Request>) {
        let mut requests = first;
        let Self { arrived, replies, mute } = self;
        loop {
            for request in requests.drain(..) {
                if !matches!(request.op, Some(Op::Heartbeat(_))) {
                    if arrived.send(request).await.is_err() {
                        return;
                    }
                } else if !mute.load(Ordering::Relaxed)
                    && let Some(replies) = replies.upgrade()
                {
                    let result = Some(reply::Result::Done(v1::Done {}));
                    let item = Item::Reply(v1::Reply { seq: request.seq, zxid: 0, result });
                    let _ = replies.send(Ok(frame([item]))).await;
                }
            }
            match frames.message().await {
                Ok(Some(frame)) => requests = frame.requests,
                _ => return,
            }
        }
    }
}

pub(crate) fn frame(items: impl IntoIterator<Item = Item>) -> v1::ServerFrame {
    let items = items.into_iter().map(|item| v1::ServerItem { item: Some(item) }).collect();
    v1::ServerFrame { items, queue_commands: true, conditional_writes: true, ..Default::default() }
}

/// The server side of a session stream. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) attach: v1::AttachRequest,
    requests: mpsc::Receiver<v1::Request>,
    replies: mpsc::Sender<Result<v1::ServerFrame, Status>>,
    mute: Arc<AtomicBool>,
    zxid: Arc<AtomicU64>,
}

impl Conn {
    /// Grants session 7 with the requested timeout.
    pub(crate) async fn attached(&self, next_write: u64) {
        self.attached_as(7, next_write).await;
    }

    pub(crate) async fn attached_as(&self, session_id: u64, next_write: u64) {
        self.say([self.attached_item(session_id, next_write)]).await;
    }

    /// Like [`Conn::attached`], as a server that is too old for the client.
    pub(crate) async fn attached_without_conditional_writes(&self, next_write: u64) {
        let frame = v1::ServerFrame { conditional_writes: false, ..frame([self.attached_item(7, next_write)]) };
        self.replies.send(Ok(frame)).await.unwrap();
    }

    fn attached_item(&self, session_id: u64, next_write: u64) -> Item {
        let attached = v1::Attached {
            key: Some(v1::SessionKey { session_id, password: vec![session_id as u8; 16].into() }),
            timeout_ms: self.attach.timeout_ms,
            attachment: 1,
            zxid: 1,
            member_id: 1,
            next_write,
            inflight_max: 1000,
            frame_bytes_max: 1024 * 1024,
            ensemble_id: 0,
        };
        Item::Attached(attached)
    }

    /// Fails the stream with `status`.
    pub(crate) async fn refuse(self, status: Status) {
        let _ = self.replies.send(Err(status)).await;
    }

    pub(crate) async fn say(&self, items: impl IntoIterator<Item = Item>) {
        // The client may have disconnected.
        let _ = self.replies.send(Ok(frame(items))).await;
    }

    /// Returns the next request other than a heartbeat.
    pub(crate) async fn request(&mut self) -> v1::Request {
        soon("a request", self.requests.recv()).await.expect("the stream has ended")
    }

    /// Returns the next request, which must be a write, with its sequence number.
    pub(crate) async fn write(&mut self) -> (u64, v1::Request) {
        let request = self.request().await;
        assert_ne!(request.write, 0, "{request:?}");
        (request.write, request)
    }

    /// Asserts that the client closes the stream.
    pub(crate) async fn ended(&mut self) {
        let request = soon("the end of the stream", self.requests.recv()).await;
        assert_eq!(request, None, "expected the stream to close");
    }

    /// Asserts that no request arrives for this long.
    pub(crate) async fn stays_silent(&mut self, time: Duration) {
        if let Ok(Some(request)) = tokio::time::timeout(time, self.requests.recv()).await {
            panic!("there is a request: {request:?}");
        }
    }

    /// Sets whether heartbeats go unanswered.
    pub(crate) fn mute(&self, mute: bool) {
        self.mute.store(mute, Ordering::Relaxed);
    }

    /// Sets the zxid of subsequent replies.
    pub(crate) fn at_zxid(&self, zxid: u64) {
        self.zxid.store(zxid, Ordering::Relaxed);
    }

    pub(crate) async fn answer(&self, request: &v1::Request, result: reply::Result) {
        let zxid = self.zxid.load(Ordering::Relaxed);
        self.say([Item::Reply(v1::Reply { seq: request.seq, zxid, result: Some(result) })]).await;
    }

    pub(crate) async fn done(&self, request: &v1::Request) {
        self.answer(request, reply::Result::Done(v1::Done {})).await;
    }

    /// Replies to a set.
    pub(crate) async fn stat(&self, request: &v1::Request, version: i32) {
        self.answer(request, reply::Result::Stat(v1::Stat { version, ..v1::Stat::default() })).await;
    }

    /// Replies to a get.
    pub(crate) async fn node(&self, request: &v1::Request, data: &str, mzxid: u64) {
        let stat = v1::Stat { czxid: 1, mzxid, ..v1::Stat::default() };
        let get = v1::GetReply { data: data.to_owned().into(), stat: Some(stat) };
        self.answer(request, reply::Result::Get(get)).await;
    }

    /// Replies to a children request.
    pub(crate) async fn names(&self, request: &v1::Request, names: &[&str], pzxid: u64) {
        let cversion = names.len() as i32;
        let stat = v1::Stat { czxid: 1, pzxid, cversion, ..v1::Stat::default() };
        let names = names.iter().map(|&name| name.to_owned()).collect();
        self.answer(
            request,
            reply::Result::Children(v1::ChildrenReply { names, stat: Some(stat), ..Default::default() }),
        )
        .await;
    }

    /// Replies to a create.
    pub(crate) async fn created(&self, request: &v1::Request, path: &str, stat: v1::Stat) {
        let created = v1::CreateReply { path: path.to_owned(), stat: Some(stat), turn: None };
        self.answer(request, reply::Result::Create(created)).await;
    }

    pub(crate) async fn exists(&self, request: &v1::Request, stat: Option<v1::Stat>) {
        self.answer(request, reply::Result::Exists(v1::ExistsReply { stat })).await;
    }

    pub(crate) async fn refused(&self, request: &v1::Request, reason: v1::Refusal) {
        let passing = Some(reason == v1::Refusal::LimitExceeded);
        let refused = v1::RefusedReply { reason: reason.into(), message: "no".into(), passing, ..Default::default() };
        self.answer(request, reply::Result::Refused(refused)).await;
    }

    pub(crate) async fn event(&self, zxid: u64, kind: v1::EventKind, path: &str) {
        self.say([Item::Event(v1::Event { zxid, kind: kind.into(), path: path.to_owned(), ..v1::Event::default() })])
            .await;
    }

    pub(crate) async fn goodbye(self, reason: v1::goodbye::Reason) {
        self.say([Item::Goodbye(v1::Goodbye { reason: reason.into(), message: String::new() })]).await;
    }
}

pub(crate) fn path(request: &v1::Request) -> &str {
    match request.op.as_ref().unwrap() {
        Op::Get(r) => &r.path,
        Op::Exists(r) => &r.path,
        Op::Children(r) => &r.path,
        Op::Create(r) => &r.path,
        Op::SetData(r) => &r.path,
        Op::Delete(r) => &r.path,
        Op::Watch(r) => &r.path,
        Op::Unwatch(r) => &r.path,
        other => panic!("{other:?} has no path"),
    }
}
