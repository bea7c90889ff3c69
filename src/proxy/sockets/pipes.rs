//! A worker's pool of pipes for `splice(2)`.
//!
//! A connection borrows a pipe for each transfer, and returns the pipe as soon as it is empty. So a
//! connection holds a pipe for longer only if its receiver is slow.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};

/// The preferred capacity of a pipe. It equals the most that a session may relay in one turn of the
/// event loop, and the default of `fs.pipe-max-size`.
pub const PIPE_BYTES: usize = 1024 * 1024;

/// The pipe capacities to try, in order. The system limits the total size of a user's pipes
/// (`fs.pipe-user-pages-soft`, pipe(7)); beyond that limit, a new pipe has only 8 KiB. With pipes
/// smaller than the last size here, splicing takes more CPU time than copying.
const SIZES: [usize; 3] = [PIPE_BYTES, 256 * 1024, 64 * 1024];

/// After creating a usable pipe has failed, the pool turns down this many requests before it tries
/// again. The relay copies in the meantime.
const COPIES_AFTER_REFUSAL: u32 = 1_000;

/// A pipe used for `splice(2)`, with its fill level and capacity in bytes.
#[derive(Debug)]
pub struct Pipe {
    pub read: OwnedFd,
    pub write: OwnedFd,
    /// The number of bytes currently in the pipe.
    pub len: u32,
    pub capacity: u32,
}

/// One worker's pool of pipes for `splice(2)`.
#[derive(Debug)]
pub struct PipePool {
    /// The pipes that are not in use. Full-size pipes are at the back, and are taken first.
    idle: VecDeque<Pipe>,
    /// The number of open pipes, including those in use.
    open: usize,
    limit: usize,
    /// The number of requests to turn down before the pool tries again to create a pipe.
    copies_left: u32,
}

impl PipePool {
    /// Creates an empty pool that opens at most `limit` pipes. Each pipe takes two descriptors.
    pub fn new(limit: usize) -> PipePool {
        PipePool {
            idle: VecDeque::new(),
            open: 0,
            limit,
            copies_left: 0,
        }
    }

    /// Returns an empty pipe. Returns `None` if the pool's limit is reached, or the system provides
    /// no pipe of a useful size. The caller then copies instead of splicing.
    pub fn take(&mut self) -> Option<Pipe> {
        if let Some(pipe) = self.idle.pop_back() {
            return Some(pipe);
        }
        if self.open >= self.limit {
            return None;
        }
        if self.copies_left > 0 {
            self.copies_left -= 1;
            return None;
        }
        let pipe = make();
        match pipe {
            Some(_) => self.open += 1,
            None => self.copies_left = COPIES_AFTER_REFUSAL,
        }
        pipe
    }

    /// Counts a pipe that was handed over from another process, even if this exceeds the pool's
    /// limit.
    pub fn count_existing(&mut self) {
        self.open += 1;
    }

    /// Returns a pipe to the pool. A pipe that still contains bytes is closed instead.
    pub fn give_back(&mut self, pipe: Pipe) {
        if pipe.len > 0 {
            self.open -= 1;
        } else if pipe.capacity as usize == PIPE_BYTES {
            self.idle.push_back(pipe);
        } else {
            self.idle.push_front(pipe);
        }
    }
}

/// Creates a pipe with the largest of `SIZES` that the system allows. Returns `None` if even the
/// smallest size is refused, or no pipe can be created.
fn make() -> Option<Pipe> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
    let mut sizes = SIZES.into_iter();
    let capacity = sizes.find_map(|size| fcntl_setpipe_size(&write, size).ok())?;
    Some(Pipe {
        read,
        write,
        len: 0,
        capacity: u32::try_from(capacity).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_keeps_its_limit_and_never_reuses_a_pipe_with_bytes_in_it() {
        let mut pool = PipePool::new(2);
        let (first, second) = (pool.take().expect("first"), pool.take().expect("second"));
        assert!(pool.take().is_none());
        pool.give_back(Pipe { len: 7, ..first });
        pool.give_back(second);
        assert!(pool.take().is_some_and(|pipe| pipe.len == 0));
        assert!(pool.take().is_some_and(|pipe| pipe.len == 0));
        assert!(pool.take().is_none());
    }

    #[test]
    #[ignore = "needs root"]
    fn pipes_that_are_too_small_are_not_used() {
        // The test uses up a user's limit on pipe memory. Its thread switches to a user of its own,
        // so that no other test or program lacks pipes meanwhile.
        let pages = std::fs::read_to_string("/proc/sys/fs/pipe-user-pages-soft").expect("/proc");
        let bytes = pages.trim().parse::<usize>().expect("a number") * 4096;
        let many = bytes / SIZES[2] + 100;
        let take_all = move || {
            let user = rustix::process::Uid::from_raw(54_321);
            rustix::thread::set_thread_res_uid(user, user, user).expect("the test runs as root");
            let mut pool = PipePool::new(many);
            let in_use: Vec<Pipe> = std::iter::from_fn(|| pool.take()).collect();
            assert!(in_use.len() < many, "the system limits them");
            assert!(in_use.iter().all(|pipe| pipe.capacity as usize >= SIZES[2]));
            let sum: usize = in_use.iter().map(|pipe| pipe.capacity as usize).sum();
            assert!(sum > bytes / 2, "{sum} of {bytes} bytes are used");
            // A returned pipe is reused at once, but new pipes are created only after
            // `COPIES_AFTER_REFUSAL` requests.
            let again = in_use.into_iter().next().expect("the first");
            pool.give_back(again);
            assert!(pool.take().is_some());
            let later = (0..=COPIES_AFTER_REFUSAL).find_map(|_| pool.take());
            assert!(later.is_some(), "the others are closed by now");
        };
        std::thread::spawn(take_all).join().expect("the pool");
    }
}
