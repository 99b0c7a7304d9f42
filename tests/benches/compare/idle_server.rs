//! A server that answers without doing any work, and so shows the limit that the kernel, the machine
//! and the load generator set for any server on epoll.
//!
//! It is this program, started again with [`FLAG`]. It sends a fixed reply for each `*` that it
//! receives, so the arguments of a request must not contain that byte.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;

use anyhow::Result;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

/// The first argument of the process. The address and the reply follow.
pub const FLAG: &str = "--idle-server";

const LISTENER: Token = Token(usize::MAX);

struct Client {
    stream: TcpStream,
    unsent: Vec<u8>,
}

/// Serves until the process is killed.
pub fn serve(address: SocketAddr, reply: &[u8]) -> Result<()> {
    let mut poll = Poll::new()?;
    let mut listener = TcpListener::bind(address)?;
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let mut clients: Vec<Option<Client>> = Vec::new();
    let (mut events, mut buffer) = (Events::with_capacity(1024), vec![0; 256 << 10]);
    loop {
        poll.poll(&mut events, None)?;
        for token in events.iter().map(mio::event::Event::token) {
            if token == LISTENER {
                while let Ok((mut stream, _)) = listener.accept() {
                    stream.set_nodelay(true)?;
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    poll.registry().register(&mut stream, Token(clients.len()), interest)?;
                    clients.push(Some(Client { stream, unsent: Vec::new() }));
                }
            } else if let Some(client) = &mut clients[token.0]
                && client.answer(&mut buffer, reply).is_err()
            {
                clients[token.0] = None;
            }
        }
    }
}

impl Client {
    /// Usually makes one call to read and one to write. Fails if the connection is closed.
    fn answer(&mut self, buffer: &mut [u8], reply: &[u8]) -> io::Result<()> {
        loop {
            let read = match self.stream.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                read => read?,
            };
            let requests = buffer[..read].iter().map(|byte| usize::from(*byte == b'*')).sum();
            (0..requests).for_each(|_: usize| self.unsent.extend_from_slice(reply));
            if read < buffer.len() {
                break;
            }
        }
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                written => _ = self.unsent.drain(..written?),
            }
        }
        Ok(())
    }
}
