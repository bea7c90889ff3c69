//! A worker's pool of pipes for `splice(2)`.
//!
//! A direction borrows a pipe for one turn and returns it when it is empty. It keeps the pipe only if
//! its receiver is slow.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};

/// The size of a pipe, if the system allows it: as much as a session may move in one turn
/// (`fs.pipe-max-size` has the same default).
pub const PIPE_BYTES: usize = 1024 * 1024;

/// Sizes to try, in this order. The system limits the size of all pipes of a user together
/// (`fs.pipe-user-pages-soft`, pipe(7)); beyond that a new pipe has 8 KiB. With less than the last of
/// these sizes, splicing takes more CPU time than copying.
const SIZES: [usize; 3] = [PIPE_BYTES, 256 * 1024, 64 * 1024];

/// How often the relay copies, after a pipe was too small, before another one is tried.
const COPIES_AFTER_REFUSAL: u32 = 1_000;

/// A pipe and the bytes in it.
#[derive(Debug)]
pub struct Pipe {
    pub read: OwnedFd,
    pub write: OwnedFd,
    /// Bytes in it.
    pub len: u32,
    pub capacity: u32,
}

/// The pipes of one worker.
#[derive(Debug)]
pub struct PipePool {
    /// Those that no direction uses. The largest are at the back, where they are taken.
    idle: VecDeque<Pipe>,
    /// All pipes, including those in use.
    open: usize,
    limit: usize,
    /// How often no new pipe is tried.
    copies_left: u32,
}

impl PipePool {
    /// A pool of at most `limit` pipes (two descriptors each).
    pub fn new(limit: usize) -> PipePool {
        PipePool {
            idle: VecDeque::new(),
            open: 0,
            limit,
            copies_left: 0,
        }
    }

    /// An empty pipe. `None` if the limit is reached, or the system has no pipe of a useful size; then
    /// the relay copies.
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

    /// Counts a pipe that comes from another process, whatever the limit.
    pub fn count_existing(&mut self) {
        self.open += 1;
    }

    /// Takes a pipe back. It is closed if there are bytes left in it.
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

/// A new pipe, as large as the system allows; `None` if that is too small to be useful.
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
    fn pipes_that_are_too_small_are_not_used() {
        // This thread gets a user of its own, without privileges and without pipes.
        let pages = std::fs::read_to_string("/proc/sys/fs/pipe-user-pages-soft").expect("/proc");
        let bytes = pages.trim().parse::<usize>().expect("a number") * 4096;
        let many = bytes / SIZES[2] + 100;
        let take_all = move || {
            if rustix::process::geteuid().is_root() {
                let user = rustix::process::Uid::from_raw(54_321);
                rustix::thread::set_thread_res_uid(user, user, user).expect("root may");
            }
            let mut pool = PipePool::new(many);
            let in_use: Vec<Pipe> = std::iter::from_fn(|| pool.take()).collect();
            assert!(in_use.len() < many, "the system limits them");
            assert!(in_use.iter().all(|pipe| pipe.capacity as usize >= SIZES[2]));
            let sum: usize = in_use.iter().map(|pipe| pipe.capacity as usize).sum();
            assert!(sum > bytes / 2, "{sum} of {bytes} bytes are used");
            // A returned pipe is used again at once; new ones are tried later.
            let again = in_use.into_iter().next().expect("the first");
            pool.give_back(again);
            assert!(pool.take().is_some());
            let later = (0..=COPIES_AFTER_REFUSAL).find_map(|_| pool.take());
            assert!(later.is_some(), "the others are closed by now");
        };
        std::thread::spawn(take_all).join().expect("the pool");
    }
}
