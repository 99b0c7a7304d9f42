//! The asynchronous connection.

use std::io;

use quoris_resp::Reply;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};

use crate::buffer::{PipelineReplies, ReplyBuffer, fail_on_eof};

/// The minimum buffer space for each read.
const READ_BYTES: usize = 64 << 10;

/// A RESP connection over an asynchronous stream, which need not be `Send`.
///
/// The methods that only read are cancellation-safe: their input stays buffered for the next call.
/// If a method that writes is canceled, the connection must not be reused.
#[derive(Debug)]
pub struct Connection<S> {
    stream: S,
    buffer: ReplyBuffer,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// `limit_bytes` bounds the size of one reply, one line, or all replies to one pipeline.
    pub fn new(stream: S, limit_bytes: usize) -> Self {
        Connection { stream, buffer: ReplyBuffer::new(limit_bytes) }
    }

    /// The underlying stream. Reading from it bypasses the buffered input.
    pub fn stream(&mut self) -> &mut S {
        &mut self.stream
    }

    pub fn buffer(&mut self) -> &mut ReplyBuffer {
        &mut self.buffer
    }

    /// Sends a command without waiting for its reply.
    pub async fn send(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<()> {
        self.send_raw(&crate::encode(command)).await
    }

    pub async fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(&mut self.stream, bytes).await
    }

    /// Reads from the stream once, adding at least one byte to [`Self::buffer`].
    pub async fn fill(&mut self) -> io::Result<()> {
        read(&mut self.stream, &mut self.buffer, READ_BYTES).await
    }

    /// Waits for the next reply or push message.
    pub async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some((reply, _)) = self.buffer.next_reply()? {
                return Ok(reply);
            }
            self.fill().await?;
        }
    }

    /// Waits for exactly `len` raw bytes.
    pub async fn receive_exact(&mut self, len: usize) -> io::Result<&[u8]> {
        while self.buffer.unread().len() < len {
            self.fill().await?;
        }
        Ok(self.buffer.take(len))
    }

    /// Waits for input and returns up to `len_max` raw bytes. Allocates `len_max` bytes up front.
    pub async fn receive_up_to(&mut self, len_max: usize) -> io::Result<&[u8]> {
        if self.buffer.unread().is_empty() {
            read(&mut self.stream, &mut self.buffer, len_max.max(READ_BYTES)).await?;
        }
        Ok(self.buffer.take(len_max))
    }

    /// Sends a command and waits for the next reply or push message.
    pub async fn query(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send(command).await?;
        self.receive().await
    }

    /// Sends `count` encoded commands and returns their replies. Push messages are discarded.
    pub async fn pipeline(&mut self, requests: &[u8], count: usize) -> io::Result<Vec<Reply>> {
        let (mut reader, mut writer) = split(&mut self.stream);
        let mut pipeline = PipelineReplies::default();
        let receive = async {
            while !pipeline.collect(&mut self.buffer, count)? {
                read(&mut reader, &mut self.buffer, READ_BYTES).await?;
            }
            Ok(())
        };
        // A node stops reading while its replies are unread, so write and read concurrently.
        tokio::try_join!(write(&mut writer, requests), receive)?;
        Ok(pipeline.replies)
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    // A TLS stream may hold back its last records until it is flushed.
    stream.flush().await
}

async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut ReplyBuffer,
    space_bytes: usize,
) -> io::Result<()> {
    let bytes = buffer.prepare_read()?;
    bytes.reserve(space_bytes);
    fail_on_eof(stream.read_buf(bytes).await?)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use tokio::io::{copy, duplex, join, sink};

    use super::*;
    use crate::NO_LIMIT;

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn canceled_receive_loses_no_input() {
        let (client, mut server) = duplex(64);
        let mut connection = Connection::new(client, NO_LIMIT);
        for byte in b"*2\r\n:1\r\n$1\r\na\r" {
            server.write_all(&[*byte]).await.unwrap();
            tokio::select! {
                biased;
                reply = connection.receive() => panic!("the reply is incomplete: {reply:?}"),
                () = std::future::ready(()) => {}
            }
        }
        server.write_all(b"\n").await.unwrap();
        let expected = Reply::Array(vec![Reply::Integer(1), Reply::Bulk("a".into())]);
        assert_eq!(connection.receive().await.unwrap(), expected);
    }

    /// The server echoes its input through a stream that holds only 16 bytes.
    async fn echo(requests: &str, count: usize, limit_bytes: usize) -> io::Result<Vec<Reply>> {
        let (client, server) = duplex(16);
        let (mut reader, mut writer) = split(server);
        tokio::spawn(async move { copy(&mut reader, &mut writer).await });
        Connection::new(client, limit_bytes).pipeline(requests.as_bytes(), count).await
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn pipeline_reads_while_writing_and_skips_pushes() {
        let replies = echo(&">1\r\n+push\r\n:1\r\n".repeat(100), 100, NO_LIMIT).await.unwrap();
        assert_eq!(replies, vec![Reply::Integer(1); 100]);
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn limit_applies_to_the_whole_pipeline() {
        let error = echo(&":1\r\n".repeat(100), 100, 50).await.unwrap_err();
        assert_eq!(error.to_string(), "the reply is longer than 50 bytes");
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn bad_input_is_an_error() {
        for (input, kind) in [
            ("+cut", ErrorKind::UnexpectedEof),
            ("HTTP", ErrorKind::InvalidData),
            (":x\r\n", ErrorKind::InvalidData),
            ("$100\r\nabove the limit", ErrorKind::InvalidData),
        ] {
            let reply = Connection::new(join(input.as_bytes(), sink()), 8).receive().await;
            assert_eq!(reply.unwrap_err().kind(), kind, "{input:?}");
        }
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn lines_and_raw_bytes_can_precede_replies() {
        let input = b"\n\n$5\r\nREDIS:1\r\na line above the limit\r\n";
        let mut connection = Connection::new(join(&input[..], sink()), 8);
        connection.fill().await.unwrap();
        assert_eq!(connection.buffer().next_line().unwrap(), "$5");
        assert_eq!(connection.receive_exact(2).await.unwrap(), b"RE");
        assert_eq!(connection.receive_up_to(3).await.unwrap(), b"DIS");
        assert_eq!(connection.receive().await.unwrap(), Reply::Integer(1));
        assert_eq!(connection.buffer().next_line(), None);
        assert_eq!(connection.fill().await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
