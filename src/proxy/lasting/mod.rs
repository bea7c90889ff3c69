//! Lists the addresses of the sessions that have lasted a few seconds. `crate::recovery` saves the list and
//! sends it to the other nodes.
//!
//! The list is divided into *pages*, each for a few neighbouring slots of one worker's arena. Readers ask
//! for the pages that have changed since their last call, so a slow reader needs no queue.
//!
//! The UDP sessions that a stop ends stay listed, in pages of their own. Their servers still know
//! their source ports, so the next start must not give those ports to other clients.

mod page; // the format of a page

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::session::AnySession;
use super::worker::arena::SessionId;
use super::worker::{Context, Sessions};
use super::{End, View};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

pub(crate) use page::{Ends, Page, Record};

/// A session is listed once it has lasted this long.
const MIN_AGE: Duration = Duration::from_secs(2);
/// How long a worker collects the changes of a page before it publishes the page.
const BATCH_TIME: Duration = Duration::from_millis(400);
const PAGE_SLOTS: u32 = u32::BITS;
/// The maximum number of pages that a worker updates in one turn of its event loop.
const PAGES_PER_TURN: usize = 4;
/// The number of the first page with sessions that the stop has ended. Workers use lower numbers.
const FIRST_STOPPED_PAGE: u64 = 1 << 63;

/// Pages by their number. In a set of changes, an empty page replaces one whose sessions have all ended.
pub(crate) type Pages = BTreeMap<u64, Page>;

/// The lasting sessions of all workers.
#[derive(Debug, Default)]
pub(crate) struct SessionList {
    published: Mutex<Published>,
    /// The UDP sessions that the stop has ended, and that are not published yet.
    stopped: Mutex<Vec<Record>>,
    pub recovered: Recovered,
}

/// Counts what this process has done for the lost sessions of other processes.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub reset_at_client: AtomicU64,
    pub reset_at_server: AtomicU64,
    pub continued: AtomicU64,
}

#[derive(Debug, Default)]
struct Published {
    /// The number of changes so far.
    version: u64,
    /// Each page, with the `version` of its latest change.
    pages: BTreeMap<u64, (u64, Page)>,
    bytes: usize,
}

impl SessionList {
    /// Returns the pages that have changed since `version`, and advances `version`. With 0, returns all pages.
    pub fn changes(&self, version: &mut u64) -> Pages {
        let all = self.published.locked();
        let since = std::mem::replace(version, all.version);
        if since == all.version {
            return Pages::new();
        }
        let changed = all.pages.iter().filter(|(_, (at, _))| *at > since);
        changed
            .map(|(&number, (_, page))| (number, page.clone()))
            .collect()
    }

    /// Returns the total size of the pages, which is 0 if no session is listed.
    pub fn bytes(&self) -> usize {
        self.published.locked().bytes
    }

    fn page(&self, number: u64) -> Option<Page> {
        Some(self.published.locked().pages.get(&number)?.1.clone())
    }

    /// Makes the list consist of `pages`, numbered by their position.
    pub fn replace_all(&self, mut pages: Vec<Page>) {
        pages.resize(
            pages.len().max(self.published.locked().pages.len()),
            Page::of(&[]),
        );
        for (number, page) in (0..).zip(pages) {
            if self.page(number).as_ref() != Some(&page) {
                self.publish(number, page);
            }
        }
    }

    /// Publishes the UDP sessions that the stop has ended since the last call.
    pub fn publish_stopped(&self) {
        let records = std::mem::take(&mut *self.stopped.locked());
        let last = self
            .published
            .locked()
            .pages
            .last_key_value()
            .map(|it| *it.0);
        let first = last.map_or(0, |it| it + 1).max(FIRST_STOPPED_PAGE);
        for (number, records) in (first..).zip(records.chunks(PAGE_SLOTS as usize)) {
            let slots = Vec::from_iter((0..).zip(records.iter().cloned()));
            self.publish(number, Page::of(&slots));
        }
    }

    /// Leaves only the UDP sessions that the stop has ended in the list. Call this after the workers
    /// have quit.
    pub fn keep_only_stopped(&self) {
        let live = Vec::from_iter(self.changes(&mut 0).into_keys());
        for number in live.into_iter().filter(|&it| it < FIRST_STOPPED_PAGE) {
            self.publish(number, Page::of(&[]));
        }
        self.publish_stopped();
    }

    pub fn publish(&self, number: u64, page: Page) {
        let all = &mut *self.published.locked();
        all.version += 1;
        all.bytes += page.len();
        all.bytes -= all
            .pages
            .insert(number, (all.version, page))
            .map_or(0, |(_, old)| old.len());
    }
}

impl View {
    pub(crate) fn lasting(&self) -> &SessionList {
        &self.shared.lasting
    }
}

/// Tracks which of one worker's pages may be outdated.
#[derive(Debug, Default)]
pub struct Lister {
    pages: Vec<PageState>,
    /// The pages to update, each with the time at which it is due.
    queue: VecDeque<(u32, Millis)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PageState {
    /// One bit for each slot that has a record in the published page.
    published: u32,
    /// The bits of `published` whose records are still correct.
    correct: u32,
    is_queued: bool,
}

impl Lister {
    /// Notes that a session has begun, got a server, or ended.
    pub fn note_change(&mut self, id: SessionId, now: Millis) {
        let number = id.index / PAGE_SLOTS;
        if self.pages.len() <= number as usize {
            self.pages.resize(number as usize + 1, PageState::default());
        }
        let page = &mut self.pages[number as usize];
        page.correct &= !(1 << (id.index % PAGE_SLOTS));
        if !std::mem::replace(&mut page.is_queued, true) {
            self.queue.push_back((number, now + BATCH_TIME));
        }
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        Some(self.queue.front()?.1)
    }
}

/// Keeps a UDP session listed if the stop ends it. Call this before the session closes its socket.
pub(super) fn note_end(session: &AnySession, end: End, cx: &Context) {
    // A stop also ends sessions by shortening their `udp_timeout`.
    if matches!(
        (session, end),
        (AnySession::Udp(_), End::Shutdown | End::UdpTimeout)
    ) && !cx.shared.is_accepting.load(Ordering::Relaxed)
        && let Some(record) = session.record().filter(|it| it.server.is_some())
    {
        cx.shared.lasting.stopped.locked().push(record);
    }
}

/// Publishes some of the worker's pages that are due.
pub(super) fn tend(sessions: &Sessions, cx: &mut Context) {
    for _ in 0..PAGES_PER_TURN {
        match cx.lister.queue.front() {
            Some(&(number, due)) if due <= cx.now => {
                cx.lister.queue.pop_front();
                update(sessions, cx, number);
            }
            _ => return,
        }
    }
}

fn update(sessions: &Sessions, cx: &mut Context, number: u32) {
    let state = &mut cx.lister.pages[number as usize];
    state.is_queued = false;
    let PageState {
        published, correct, ..
    } = *state;
    let is_correct = |slot: u8| correct & 1 << slot != 0;
    let mut records = Vec::new();
    for slot in (0..PAGE_SLOTS as u8).filter(|&it| !is_correct(it)) {
        match sessions.at(number * PAGE_SLOTS + u32::from(slot)) {
            Some((id, it)) if cx.now < it.accepted() + MIN_AGE => cx.lister.note_change(id, cx.now),
            Some((_, it)) => records.extend(it.record().map(|record| (slot, record))),
            None => {}
        }
    }
    if records.is_empty() && published == correct {
        return;
    }
    let list = &cx.shared.lasting;
    let key = (cx.index as u64) << 32 | u64::from(number);
    records.extend(
        list.page(key)
            .iter()
            .flat_map(Page::records)
            .filter(|it| is_correct(it.0)),
    );
    list.publish(key, Page::of(&records));
    let state = &mut cx.lister.pages[number as usize];
    state.published = records.iter().map(|it| 1 << it.0).sum();
    state.correct = state.published;
}
