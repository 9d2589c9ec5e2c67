//! A codec for the ZooKeeper client protocol: frames, requests, responses and their records.
//!
//! It does no I/O and has no state. It covers both the server side and the client side, so that the server, tests and
//! tools share one implementation.
//!
//! - [`split_frame`] splits frames off a stream, within a size limit.
//! - [`ConnectRequest`] and [`ConnectResponse`] are the handshake, the only frames without a header.
//! - A request is a [`RequestHeader`] and a [`Request`], and a response is a [`ReplyHeader`] and a [`Response`]. The
//!   server also sends each [`WatchEvent`] without a request.
//!
//! No input causes a panic, and no memory is allocated for a length until its bytes have arrived. Integers are
//! big-endian. Null and empty are distinct wherever they are in ZooKeeper 3.9, which is the reference.
//!
//! The Rust items of this crate serve the Quorate server and its tools, and may change in any version.
//!
//! This example encodes and decodes a request and its response:
//!
//! ```
//! use bytes::BytesMut;
//! use quorate_wire::{
//!     Decoder, ErrorCode, FRAME_BYTES_MAX, GetPath, OpCode, ReplyHeader, Request, RequestHeader, Response, Stat,
//!     encode_reply, split_frame,
//! };
//!
//! // The client encodes a request.
//! let mut stream = BytesMut::new();
//! Request::Exists(GetPath { path: "/jobs".into(), watch: true }).encode(1, &mut stream);
//!
//! // The server decodes it and responds.
//! let frame = split_frame(&mut stream, FRAME_BYTES_MAX)?.expect("the frame is complete");
//! let mut from = Decoder::new(&frame);
//! let header = RequestHeader::decode(&mut from)?;
//! let op = OpCode::of(header.op).expect("the opcode is known");
//! let Request::Exists(asked) = Request::decode(op, &mut from)? else { unreachable!() };
//! assert_eq!(asked.path, "/jobs");
//! encode_reply(header.xid, 17, &Response::Stat(Stat { czxid: 5, ..Stat::default() }), &mut stream);
//!
//! // The client matches the response to its request by xid.
//! let frame = split_frame(&mut stream, FRAME_BYTES_MAX)?.expect("the frame is complete");
//! let mut from = Decoder::new(&frame);
//! assert_eq!(ReplyHeader::decode(&mut from)?, ReplyHeader { xid: 1, zxid: 17, error: ErrorCode::OK });
//! assert!(matches!(Response::decode(op, &mut from)?, Response::Stat(stat) if stat.czxid == 5));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod acl;
mod connect;
mod decode;
mod encode;
mod error_code;
mod event;
mod frame;
mod header;
mod multi;
mod op;
mod request;
mod response;
mod stat;

pub use acl::{Acl, ClientInfo};
pub use connect::{ConnectRequest, ConnectResponse, PASSWORD_BYTES};
pub use decode::{DecodeError, Decoder};
pub use encode::Encoder;
pub use error_code::ErrorCode;
pub use event::{EventType, WatchEvent};
pub use frame::{FRAME_BYTES_MAX, FrameError, frame, split_frame};
pub use header::{ReplyHeader, RequestHeader, XID_AUTH, XID_EVENT, XID_PING, XID_SET_WATCHES};
pub use multi::{MultiOp, MultiRead, OpResult};
pub use op::OpCode;
pub use request::{
    AddWatchMode, Create, CreateKind, Delete, GetPath, Reconfig, Request, SetAcl, SetData, SetWatches, Version,
    WatcherType, create_flags,
};
pub use response::{Response, encode_refusal, encode_reply};
pub use stat::Stat;
