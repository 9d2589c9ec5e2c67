//! A minimal ZooKeeper client that sends and receives frames. It neither pings nor reconnects, so a test sees exactly
//! what the server sent, in order.
//!
//! The methods whose names start with `try_` return network errors. The others panic.

use std::{collections::VecDeque, io};

use bytes::{Bytes, BytesMut};
use quorate_wire::{
    Acl, ConnectRequest, ConnectResponse, Create, CreateKind, Decoder, Delete, ErrorCode, EventType, FRAME_BYTES_MAX,
    GetPath, OpCode, ReplyHeader, Request, Response, SetData, WatchEvent, XID_AUTH, XID_EVENT, XID_PING,
    XID_SET_WATCHES, create_flags, frame, split_frame,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, ToSocketAddrs},
    time::timeout,
};

use crate::wait::PATIENCE;

/// The requested session timeout. It is long enough for a slow machine.
pub const SESSION_TIMEOUT_MS: i32 = 30_000;

/// A TCP connection without a session.
#[derive(Debug)]
pub struct Raw {
    pub stream: TcpStream,
    inbox: BytesMut,
}

impl Raw {
    pub async fn connect(address: &str) -> Self {
        Self::try_connect(address).await.expect("the listener accepts connections")
    }

    pub async fn try_connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, inbox: BytesMut::new() })
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).await.expect("the server reads");
    }

    pub async fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        timeout(PATIENCE, self.stream.write_all(bytes)).await?
    }

    /// Returns the payload of the next frame, or `None` if the connection has closed after a complete frame.
    pub async fn frame(&mut self) -> Option<Bytes> {
        let frame = self.try_frame().await.expect("the server responds in time");
        assert!(frame.is_some() || self.inbox.is_empty(), "half a frame: {:?}", self.inbox);
        frame
    }

    /// Returns the payload of the next frame, or `None` if the connection has closed or was reset.
    pub async fn try_frame(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(frame) = split_frame(&mut self.inbox, 64 * FRAME_BYTES_MAX).expect("a frame of the server") {
                return Ok(Some(frame));
            }
            let read = timeout(PATIENCE, self.stream.read_buf(&mut self.inbox)).await?;
            if read.unwrap_or(0) == 0 {
                return Ok(None);
            }
        }
    }

    /// Reads until the connection closes.
    pub async fn rest(&mut self) -> Vec<u8> {
        let mut rest = self.inbox.split().to_vec();
        // A connection reset counts as a close.
        let _ = timeout(PATIENCE, self.stream.read_to_end(&mut rest)).await.expect("the server closes");
        rest
    }
}

/// A message from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Event { zxid: i64, event: EventType, path: String },
    Reply { xid: i32, zxid: i64, result: Result<Response, ErrorCode> },
}

/// A session and its connection.
pub struct Client {
    pub raw: Raw,
    pub granted: ConnectResponse,
    xid: i32,
    /// The outstanding requests, in order, except pings.
    asked: VecDeque<(i32, OpCode)>,
    /// Events that arrived while the client was waiting for a reply.
    pub events: VecDeque<Message>,
    /// The highest zxid of any reply.
    pub zxid: i64,
}

pub fn new_session() -> ConnectRequest {
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: SESSION_TIMEOUT_MS,
        session_id: 0,
        password: Bytes::from_static(&[0; 16]),
        read_only: Some(false),
    }
}

pub fn connect_frame(request: &ConnectRequest) -> BytesMut {
    let mut out = BytesMut::new();
    frame(&mut out, |out| request.encode(out));
    out
}

impl Client {
    pub async fn open(address: &str) -> Self {
        Self::connect(address, &new_session()).await.expect("a session")
    }

    /// Returns `None` if the server closes the connection without a response.
    pub async fn connect(address: &str, request: &ConnectRequest) -> Option<Self> {
        let mut raw = Raw::connect(address).await;
        raw.send(&connect_frame(request)).await;
        let response = raw.frame().await?;
        Some(Self::new(raw, &response))
    }

    pub async fn try_connect(address: &str, request: &ConnectRequest) -> io::Result<Self> {
        let mut raw = Raw::try_connect(address).await?;
        raw.try_send(&connect_frame(request)).await?;
        let response = raw.try_frame().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Self::new(raw, &response))
    }

    fn new(raw: Raw, response: &Bytes) -> Self {
        let granted = ConnectResponse::decode(response).expect("a handshake");
        Self { raw, granted, xid: 0, asked: VecDeque::new(), events: VecDeque::new(), zxid: 0 }
    }

    /// Returns the connect request that resumes this session.
    pub fn resumption(&self) -> ConnectRequest {
        ConnectRequest {
            last_zxid_seen: self.zxid,
            session_id: self.granted.session_id,
            password: Bytes::copy_from_slice(&self.granted.password),
            ..new_session()
        }
    }

    /// Sends a request without waiting for the reply, and returns its xid.
    pub async fn send(&mut self, request: &Request<'_>) -> i32 {
        let mut out = BytesMut::new();
        let xid = self.write(request, &mut out);
        self.raw.send(&out).await;
        xid
    }

    /// Sends requests in one write.
    pub async fn send_all(&mut self, requests: &[Request<'_>]) -> Vec<i32> {
        self.try_send_all(requests).await.expect("the server reads")
    }

    pub async fn try_send_all(&mut self, requests: &[Request<'_>]) -> io::Result<Vec<i32>> {
        let mut out = BytesMut::new();
        let xids = requests.iter().map(|request| self.write(request, &mut out)).collect();
        self.raw.try_send(&out).await?;
        Ok(xids)
    }

    /// Sends a request with an arbitrary opcode and body.
    pub async fn send_code(&mut self, code: i32, body: &[u8]) -> i32 {
        let mut out = BytesMut::new();
        self.xid += 1;
        let xid = self.xid;
        frame(&mut out, |out| {
            out.extend_from_slice(&xid.to_be_bytes());
            out.extend_from_slice(&code.to_be_bytes());
            out.extend_from_slice(body);
        });
        // The reply to an unknown opcode has no body, like the reply to a delete.
        self.asked.push_back((xid, OpCode::of(code).unwrap_or(OpCode::Delete)));
        self.raw.send(&out).await;
        xid
    }

    fn write(&mut self, request: &Request<'_>, out: &mut BytesMut) -> i32 {
        let op = request.op();
        let xid = match op {
            OpCode::Ping => XID_PING,
            OpCode::Auth => XID_AUTH,
            OpCode::SetWatches | OpCode::SetWatches2 => XID_SET_WATCHES,
            _ => {
                self.xid += 1;
                self.xid
            }
        };
        request.encode(xid, out);
        if op != OpCode::Ping {
            self.asked.push_back((xid, op));
        }
        xid
    }

    /// Returns the next message, or `None` if the connection has closed. Panics if a reply is out of order.
    pub async fn hear(&mut self) -> Option<Message> {
        let content = self.raw.frame().await?;
        Some(self.decode(&content))
    }

    pub async fn try_hear(&mut self) -> io::Result<Message> {
        let content = self.raw.try_frame().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(self.decode(&content))
    }

    fn decode(&mut self, content: &Bytes) -> Message {
        let mut from = Decoder::new(content);
        let header = ReplyHeader::decode(&mut from).expect("a header");
        if header.xid == XID_EVENT {
            let event = WatchEvent::decode(&mut from).expect("an event");
            return Message::Event { zxid: header.zxid, event: event.event, path: event.path.into_owned() };
        }
        let op = match header.xid {
            XID_PING => OpCode::Ping,
            xid => {
                let (expected, op) = self.asked.pop_front().expect("a request is pending");
                assert_eq!(xid, expected, "replies come in the order of the requests");
                op
            }
        };
        let result = if header.error == ErrorCode::OK {
            Ok(Response::decode(op, &mut from).expect("a response"))
        } else {
            Err(header.error)
        };
        assert_eq!(from.remaining(), 0, "trailing bytes after the reply to {op:?}");
        if header.zxid > 0 {
            assert!(header.zxid >= self.zxid || header.xid == XID_PING, "reply zxids never decrease");
            self.zxid = self.zxid.max(header.zxid);
        }
        Message::Reply { xid: header.xid, zxid: header.zxid, result }
    }

    /// Returns the next reply, and buffers the events that precede it.
    pub async fn reply(&mut self) -> Result<Response, ErrorCode> {
        loop {
            match self.hear().await.expect("a reply") {
                Message::Reply { result, .. } => return result,
                event => self.events.push_back(event),
            }
        }
    }

    pub async fn ask(&mut self, request: Request<'_>) -> Result<Response, ErrorCode> {
        self.send(&request).await;
        self.reply().await
    }

    /// Returns the next event, from the buffer if there is one.
    pub async fn event(&mut self) -> (EventType, String) {
        let heard = match self.events.pop_front() {
            Some(heard) => heard,
            None => self.hear().await.expect("an event"),
        };
        match heard {
            Message::Event { event, path, .. } => (event, path),
            Message::Reply { .. } => panic!("expected an event, got {heard:?}"),
        }
    }

    /// Drains the buffered events.
    pub fn take_events(&mut self) -> Vec<(EventType, String)> {
        let told = self.events.drain(..).map(|heard| match heard {
            Message::Event { event, path, .. } => (event, path),
            Message::Reply { .. } => unreachable!("only events are kept"),
        });
        told.collect()
    }

    /// Asserts that the server closes the connection without sending anything else.
    pub async fn ended(&mut self) {
        let heard = self.hear().await;
        assert_eq!(heard, None);
    }

    pub async fn create(&mut self, path: &str, data: &'static str, flags: i32) -> Result<String, ErrorCode> {
        match self.ask(create(path, data, flags)).await? {
            Response::Path(Some(path)) => Ok(path),
            other => panic!("{other:?}"),
        }
    }

    /// Creates an empty persistent node.
    pub async fn create_empty(&mut self, path: &str) {
        self.create(path, "", create_flags::PERSISTENT).await.expect("a new node");
    }

    pub async fn stat(&mut self, path: &str) -> Result<quorate_wire::Stat, ErrorCode> {
        match self.ask(exists(path, false)).await? {
            Response::Stat(stat) => Ok(stat),
            other => panic!("{other:?}"),
        }
    }

    pub async fn children(&mut self, path: &str) -> Vec<String> {
        match self.ask(Request::GetChildren(get(path, false))).await {
            Ok(Response::Names(names)) => names,
            other => panic!("{other:?}"),
        }
    }
}

pub fn open_acl() -> Vec<Acl> {
    vec![Acl { permissions: 31, scheme: "world".into(), id: Some("anyone".into()) }]
}

pub fn create<'a>(path: &'a str, data: &'static str, flags: i32) -> Request<'a> {
    Request::Create(creation(CreateKind::Create, path, data, flags))
}

pub fn creation<'a>(kind: CreateKind, path: &'a str, data: &'static str, flags: i32) -> Create<'a> {
    Create {
        kind,
        path: path.into(),
        data: Some(Bytes::from_static(data.as_bytes())),
        acl: open_acl(),
        flags,
        ttl_ms: 0,
    }
}

pub fn get(path: &str, watch: bool) -> GetPath<'_> {
    GetPath { path: path.into(), watch }
}

pub fn exists(path: &str, watch: bool) -> Request<'_> {
    Request::Exists(get(path, watch))
}

pub fn get_data(path: &str, watch: bool) -> Request<'_> {
    Request::GetData(get(path, watch))
}

pub fn set<'a>(path: &'a str, data: &'static str, version: i32) -> Request<'a> {
    Request::SetData(SetData { path: path.into(), data: Some(Bytes::from_static(data.as_bytes())), version })
}

pub fn delete(path: &str, version: i32) -> Request<'_> {
    Request::Delete(Delete { path: path.into(), version })
}

pub fn auth<'a>(scheme: &'a str, credential: &'static str) -> Request<'a> {
    Request::Auth { scheme: scheme.into(), credential: Bytes::from_static(credential.as_bytes()) }
}
