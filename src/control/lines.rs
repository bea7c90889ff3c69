//! Reads lines from a stream, with a limit on their length and a deadline.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::time::Instant;

/// A stream read line by line.
pub(super) struct Lines<'a> {
    stream: &'a UnixStream,
    buffered: Vec<u8>,
    max_bytes: usize,
}

impl<'a> Lines<'a> {
    /// Creates a reader for lines of at most `max_bytes`, not counting the line end.
    pub fn new(stream: &'a UnixStream, max_bytes: usize) -> Lines<'a> {
        let buffered = Vec::new();
        Lines {
            stream,
            buffered,
            max_bytes,
        }
    }

    /// Returns the next line without its line end, or `None` at the end of the stream. The last
    /// line may lack a line end.
    ///
    /// # Errors
    /// Returns `TimedOut` after the deadline, `InvalidData` for a line that is too long, and any
    /// error of the stream.
    pub fn next(&mut self, deadline: Option<Instant>) -> io::Result<Option<Vec<u8>>> {
        let mut seen = 0;
        loop {
            if let Some(at) = self.buffered[seen..].iter().position(|&byte| byte == b'\n') {
                let rest = self.buffered.split_off(seen + at + 1);
                let mut line = std::mem::replace(&mut self.buffered, rest);
                line.pop();
                return Ok(Some(line));
            }
            seen = self.buffered.len();
            if seen > self.max_bytes {
                return Err(ErrorKind::InvalidData.into());
            }
            if self.fill(deadline)? == 0 {
                let last = std::mem::take(&mut self.buffered);
                return Ok((!last.is_empty()).then_some(last));
            }
        }
    }

    fn fill(&mut self, deadline: Option<Instant>) -> io::Result<usize> {
        let mut buffer = [0; 4_096];
        loop {
            let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(ErrorKind::TimedOut.into());
            }
            self.stream.set_read_timeout(left)?;
            match self.stream.read(&mut buffer) {
                Ok(count) => {
                    self.buffered.extend_from_slice(&buffer[..count]);
                    return Ok(count);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}
