//! `socket_proxy LISTEN UPSTREAM [--pass-files]` forwards Unix socket connections, as a process that a test can kill.
//!
//! With `--pass-files` it also forwards the client's pidfd, so killing it closes the connection of an identified client.

use std::{
    env, fs,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::Shutdown,
    os::{
        fd::AsFd as _,
        unix::net::{UnixListener, UnixStream},
    },
    thread,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().collect();
    let passes_files = arguments.len() > 3;
    _ = fs::remove_file(&arguments[1]);
    for client in UnixListener::bind(&arguments[1])?.incoming() {
        let (client, Ok(server)) = (client?, UnixStream::connect(&arguments[2])) else { continue };
        for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            thread::spawn(move || {
                while forward(&from, &to, passes_files).is_ok_and(|bytes| bytes > 0) {}
                to.shutdown(Shutdown::Both)
            });
        }
    }
    Ok(())
}

fn forward(from: &UnixStream, to: &UnixStream, passes_files: bool) -> io::Result<usize> {
    let mut bytes = [0; 4096];
    let mut space = [[MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]; 2];
    let [incoming, outgoing] = &mut space;
    let mut incoming = RecvAncillaryBuffer::new(incoming);
    let length = recvmsg(from, &mut [IoSliceMut::new(&mut bytes)], &mut incoming, RecvFlags::empty())?.bytes;
    let file = incoming.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) if passes_files => files.next(),
        _ => None,
    });
    let files = Vec::from_iter(file.as_ref().map(|file| file.as_fd()));
    let mut outgoing = SendAncillaryBuffer::new(outgoing);
    outgoing.push(SendAncillaryMessage::ScmRights(&files));
    Ok(sendmsg(to, &[IoSlice::new(&bytes[..length])], &mut outgoing, SendFlags::empty())?)
}
