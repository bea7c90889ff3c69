use std::sync::{Arc, Mutex};

use super::*;
use crate::driver::queue::{LoopWaker, queue};
use crate::entry::ClientId;
use crate::ids::NodeId;
use crate::machine::SnapshotSource;
use crate::membership::Membership;

/// A test state machine that concatenates the bodies of all commands. Each command's result is the
/// total length so far.
struct Bodies(Arc<Mutex<Vec<u8>>>);

struct Whole(Option<Vec<u8>>);

impl SnapshotSource for Whole {
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend(self.0.take().unwrap_or_default());
        Ok(())
    }
}

impl StateMachine for Bodies {
    fn apply(&mut self, entries: &[Applied<'_>], answers: &mut Vec<Bytes>) {
        let mut bodies = self.0.lock().unwrap();
        for entry in entries {
            if let Event::Command { body, .. } = entry.event {
                bodies.extend_from_slice(body);
                answers.push(Bytes::from(bodies.len().to_string()));
            }
        }
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        Box::new(Whole(Some(self.0.lock().unwrap().clone())))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut bodies = self.0.lock().unwrap();
        bodies.clear();
        state.read_to_end(&mut bodies).map(drop)
    }
}

fn applier() -> (Applier, Arc<Mutex<Vec<u8>>>) {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    (Applier::new(Box::new(Bodies(Arc::clone(&bodies)))), bodies)
}

fn entry(index: u64, payload: Payload) -> Entry {
    Entry {
        index: Index(index),
        term: Term(1),
        time: LogTime(index),
        payload,
    }
}

fn command(sequence: u64, body: &'static str) -> Payload {
    Payload::Command(Command {
        client: ClientId {
            node: NodeId(1),
            boot: 5,
        },
        sequence,
        answered_below: 0,
        issued: LogTime(0),
        version: 1,
        body: Bytes::from_static(body.as_bytes()),
    })
}

fn results(results: Vec<CommandResult>) -> Vec<(u64, Result<String, Refusal>)> {
    let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
    results
        .into_iter()
        .map(|one| (one.position.index.0, one.result.map(text)))
        .collect()
}

#[test]
fn copies_are_applied_once_and_all_get_results_in_log_order() {
    let (mut applier, bodies) = applier();
    let batch = [
        entry(1, Payload::Empty),
        entry(2, command(1, "a")),
        entry(3, command(1, "a")),
        entry(4, command(2, "b")),
        entry(5, Payload::Time),
        entry(6, command(1, "a")),
    ];
    let ok = |text: &str| Ok(text.to_owned());
    assert_eq!(
        results(applier.apply(&batch, true)),
        [(2, ok("1")), (3, ok("1")), (4, ok("2")), (6, ok("1"))]
    );
    let copy = [entry(7, command(2, "b"))];
    assert_eq!(results(applier.apply(&copy, true)), [(7, ok("2"))]);
    assert_eq!(*bodies.lock().unwrap(), b"ab");
}

#[test]
fn a_snapshot_has_state_sessions_and_membership() {
    let (mut applier, _) = applier();
    let members = Arc::new(Membership::default());
    let batch = [
        entry(1, Payload::Membership(Arc::clone(&members))),
        entry(2, command(1, "a")),
    ];
    applier.apply(&batch, false);
    let mut captured = applier.capture_state();
    // Apply another entry after capturing the state. The snapshot must not include this entry.
    applier.apply(&[entry(3, command(2, "b"))], false);
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        captured.content.next_piece(&mut bytes).unwrap();
        if bytes.len() == before {
            break;
        }
    }
    assert_eq!(captured.meta.membership_index, Index(1));
    let meta = SnapshotMeta {
        membership: members,
        size_bytes: bytes.len() as u64,
        ..captured.meta
    };
    let (mut restored, bodies) = self::applier();
    restored.restore(&meta, &mut bytes.as_slice()).unwrap();
    assert_eq!(*bodies.lock().unwrap(), b"a");
    let copy = [entry(3, command(1, "a"))];
    let answered = results(restored.apply(&copy, true));
    assert_eq!(answered, [(3, Ok("1".to_owned()))]);
    assert_eq!(*bodies.lock().unwrap(), b"a");
    for cut in 0..bytes.len() - 1 {
        let (mut broken, _) = self::applier();
        assert!(broken.restore(&meta, &mut &bytes[..cut]).is_err());
    }
}

#[test]
fn after_a_failed_restore_nothing_is_applied_or_marked() {
    let poll = mio::Poll::new().unwrap();
    let waker = LoopWaker::new(mio::Waker::new(poll.registry(), mio::Token(0)).unwrap());
    let (sender, reports) = queue(Some(8), &waker);
    let (job_sender, jobs) = mpsc::channel();
    let (applier, bodies) = applier();
    let meta = Arc::new(SnapshotMeta {
        last: Position::default(),
        time: LogTime(0),
        membership: Arc::default(),
        membership_index: Index(0),
        size_bytes: 0,
        checksum: 0,
    });
    let (opened, state) = crossbeam_channel::bounded(1);
    let gone = StoreError::NoSnapshot(meta.last);
    assert!(opened.send(Err(gone)).is_ok());
    let apply = ApplierJob::Apply {
        entries: vec![entry(1, command(1, "a"))],
        needs_results: true,
    };
    for job in [
        ApplierJob::Restore { meta, state },
        apply,
        ApplierJob::CaptureState,
    ] {
        assert!(job_sender.send(job).is_ok());
    }
    drop(job_sender);
    applier.run(&jobs, &sender);
    let reports: Vec<WorkerReport> = reports.try_iter().collect();
    assert!(matches!(reports[..], [WorkerReport::RestoreFailed(..)]));
    assert!(bodies.lock().unwrap().is_empty());
}
