use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::*;
use crate::util::joined;
use crate::util::locks::Lock;
use std::thread;

const LONG: Duration = Duration::from_secs(20);

/// Resolver settings with short intervals, so that a test sees many look-ups without busy looping.
const FAST: ResolverSettings = ResolverSettings {
    resolved: Duration::from_millis(5),
    unresolved: Duration::from_millis(5),
    suspect: Duration::from_millis(5),
    warning: Duration::from_secs(60),
    max_threads: 4,
};

/// A resolver with a fake DNS zone that the test fills. It records the reported address changes.
struct Zone {
    answers: Arc<Mutex<HashMap<String, Vec<IpAddr>>>>,
    rounds: Arc<AtomicUsize>,
    names: Resolver,
    changes: Receiver<Change>,
}

impl Zone {
    fn new(settings: ResolverSettings) -> Zone {
        let answers: Arc<Mutex<HashMap<String, Vec<IpAddr>>>> = Arc::default();
        let rounds: Arc<AtomicUsize> = Arc::default();
        let (sender, changes) = unbounded();
        let (known, counted) = (Arc::clone(&answers), Arc::clone(&rounds));
        let lookup = move |host: &str| {
            counted.fetch_add(1, Ordering::SeqCst);
            let found = known.lock().unwrap().get(host).cloned();
            found.ok_or_else(|| io::Error::other("no such name"))
        };
        let names = Resolver::with(settings, Box::new(lookup), report_to(sender));
        Zone {
            answers,
            rounds,
            names,
            changes,
        }
    }

    fn set(&self, host: &str, ips: &[&str]) {
        let ips = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        self.answers.lock().unwrap().insert(host.to_owned(), ips);
    }

    fn unset(&self, host: &str) {
        self.answers.lock().unwrap().remove(host);
    }

    /// Waits until two more look-ups have begun, so that at least one sees the zone's current
    /// state.
    fn wait_for_rounds(&self) {
        let start = self.rounds.load(Ordering::SeqCst);
        let deadline = Instant::now() + LONG;
        while self.rounds.load(Ordering::SeqCst) < start + 2 {
            assert!(Instant::now() < deadline, "look-ups have ceased");
            thread::sleep(Duration::from_millis(1));
        }
    }
}

fn report_to(sender: Sender<Change>) -> Box<OnChange> {
    Box::new(move |change: &Change| {
        let _ = sender.send(change.clone());
    })
}

fn answer(name: &ResolvedName) -> Option<String> {
    let addresses = name.addresses();
    (!addresses.is_empty()).then(|| joined(&addresses))
}

#[test]
fn a_name_is_resolved_before_the_start_goes_on() {
    let zone = Zone::new(ResolverSettings::default());
    zone.set("a.test", &["127.0.0.11", "127.0.0.12"]);
    let name = zone.names.get("a.test").unwrap();
    assert!(zone.names.resolve_first(LONG).is_empty());
    assert_eq!(answer(&name).as_deref(), Some("127.0.0.11, 127.0.0.12"));
    let change = zone.changes.recv_timeout(LONG).unwrap();
    assert_eq!((change.host.as_str(), change.from), ("a.test", Vec::new()));
}

#[test]
fn a_name_has_one_entry() {
    let zone = Zone::new(ResolverSettings::default());
    let first = zone.names.get("a.test").unwrap();
    assert!(Arc::ptr_eq(&first, &zone.names.get("a.test").unwrap()));
}

#[test]
fn an_unknown_name_is_reported_and_can_resolve_later() {
    let zone = Zone::new(FAST);
    let name = zone.names.get("late.test").unwrap();
    assert_eq!(zone.names.resolve_first(LONG), ["late.test"]);
    assert_eq!(answer(&name), None);
    zone.set("late.test", &["::1"]);
    assert_eq!(joined(&zone.changes.recv_timeout(LONG).unwrap().to), "::1");
    assert_eq!(answer(&name).as_deref(), Some("::1"));
}

#[test]
fn a_name_that_moves_is_followed_and_reported_once() {
    let zone = Zone::new(FAST);
    zone.set("a.test", &["127.0.0.11"]);
    let name = zone.names.get("a.test").unwrap();
    zone.changes.recv_timeout(LONG).unwrap();
    zone.set("a.test", &["127.0.0.12"]);
    let change = zone.changes.recv_timeout(LONG).unwrap();
    assert_eq!(change.from, vec!["127.0.0.11".parse::<IpAddr>().unwrap()]);
    assert_eq!(answer(&name).as_deref(), Some("127.0.0.12"));
    zone.wait_for_rounds();
    assert!(zone.changes.is_empty());
}

#[test]
fn a_suspect_name_is_looked_up_at_once_but_not_too_often() {
    let settings = ResolverSettings {
        suspect: Duration::from_millis(200),
        ..ResolverSettings::default()
    };
    let zone = Zone::new(settings);
    zone.set("a.test", &["127.0.0.11"]);
    zone.names.get("a.test").unwrap();
    zone.changes.recv_timeout(LONG).unwrap();
    let begun = Instant::now();
    zone.set("a.test", &["127.0.0.12"]);
    zone.names.refresh("a.test");
    let change = zone.changes.recv_timeout(LONG).unwrap();
    assert_eq!(joined(&change.to), "127.0.0.12");
    assert!(begun.elapsed() < settings.resolved, "{:?}", begun.elapsed());
    // Look-ups stay `settings.suspect` apart, however often `refresh` is called.
    let (begun, before) = (Instant::now(), zone.rounds.load(Ordering::SeqCst));
    while begun.elapsed() < settings.suspect * 5 {
        zone.names.refresh("a.test");
        zone.names.refresh("unknown.test");
        thread::sleep(Duration::from_millis(1));
    }
    let rounds = zone.rounds.load(Ordering::SeqCst) - before;
    let most = begun.elapsed().as_millis() / settings.suspect.as_millis() + 1;
    assert!(rounds >= 1 && rounds as u128 <= most, "{rounds} look-ups");
}

#[test]
fn a_name_that_becomes_suspect_during_a_look_up_is_looked_up_again() {
    let (release, held) = unbounded::<&str>();
    let lookup = move |_: &str| Ok(vec![held.recv().unwrap().parse().unwrap()]);
    let (sender, changes) = unbounded();
    let settings = ResolverSettings {
        suspect: Duration::from_millis(5),
        ..ResolverSettings::default()
    };
    let names = Resolver::with(settings, Box::new(lookup), report_to(sender));
    names.get("a.test").unwrap();
    while names.shared.table.locked().entries["a.test"]
        .begun
        .is_none()
    {
        thread::sleep(Duration::from_millis(1));
    }
    names.refresh("a.test");
    for ip in ["127.0.0.11", "127.0.0.12"] {
        release.send(ip).unwrap();
        assert_eq!(joined(&changes.recv_timeout(LONG).unwrap().to), ip);
    }
    // Drop the resolver, so that its thread exits instead of starting another look-up.
    drop(names);
}

#[test]
fn a_shuffled_answer_changes_nothing() {
    let zone = Zone::new(FAST);
    zone.set("a.test", &["127.0.0.11", "127.0.0.12"]);
    let name = zone.names.get("a.test").unwrap();
    zone.changes.recv_timeout(LONG).unwrap();
    zone.set("a.test", &["127.0.0.12", "127.0.0.11"]);
    zone.wait_for_rounds();
    zone.wait_for_rounds();
    assert_eq!(answer(&name).as_deref(), Some("127.0.0.11, 127.0.0.12"));
    assert!(zone.changes.is_empty());
    zone.set("a.test", &["127.0.0.13", "127.0.0.12", "127.0.0.13"]);
    let change = zone.changes.recv_timeout(LONG).unwrap();
    assert_eq!(
        joined(&change.to),
        "127.0.0.12, 127.0.0.13",
        "what stays is first"
    );
}

#[test]
fn a_failed_look_up_keeps_the_last_addresses() {
    let zone = Zone::new(FAST);
    zone.set("a.test", &["127.0.0.11"]);
    let name = zone.names.get("a.test").unwrap();
    zone.changes.recv_timeout(LONG).unwrap();
    zone.unset("a.test");
    zone.wait_for_rounds();
    zone.set("a.test", &[]);
    zone.wait_for_rounds();
    zone.wait_for_rounds();
    assert_eq!(answer(&name).as_deref(), Some("127.0.0.11"));
}

#[test]
fn names_out_of_use_are_no_longer_looked_up() {
    let zone = Zone::new(FAST);
    zone.set("a.test", &["127.0.0.11"]);
    let name = zone.names.get("a.test").unwrap();
    zone.changes.recv_timeout(LONG).unwrap();
    zone.names.retain(&BTreeSet::new());
    zone.set("a.test", &["127.0.0.12"]);
    let anew = zone.names.get("a.test").unwrap();
    assert!(!Arc::ptr_eq(&name, &anew));
    let change = zone.changes.recv_timeout(LONG).unwrap();
    assert_eq!(joined(&change.to), "127.0.0.12");
    assert_eq!(
        answer(&name).as_deref(),
        Some("127.0.0.11"),
        "frozen for its generation"
    );
}

#[test]
fn a_look_up_that_hangs_delays_neither_the_start_nor_other_names() {
    let (release, held) = unbounded::<()>();
    let lookup = move |host: &str| {
        if host == "hangs.test" {
            let _ = held.recv();
        }
        Ok(vec!["127.0.0.11".parse().unwrap()])
    };
    let names = Resolver::with(FAST, Box::new(lookup), Box::new(|_| {}));
    names.get("hangs.test").unwrap();
    let other = names.get("works.test").unwrap();
    assert_eq!(
        names.resolve_first(Duration::from_millis(300)),
        ["hangs.test"]
    );
    assert_eq!(answer(&other).as_deref(), Some("127.0.0.11"));
    drop(release);
    assert!(names.resolve_first(LONG).is_empty());
}

#[test]
fn simultaneous_look_ups_are_limited() {
    let running: Arc<AtomicUsize> = Arc::default();
    let most: Arc<AtomicUsize> = Arc::default();
    let (now, peak) = (Arc::clone(&running), Arc::clone(&most));
    let lookup = move |_: &str| {
        peak.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        thread::sleep(Duration::from_millis(5));
        now.fetch_sub(1, Ordering::SeqCst);
        Ok(vec!["127.0.0.11".parse().unwrap()])
    };
    let names = Resolver::with(
        ResolverSettings::default(),
        Box::new(lookup),
        Box::new(|_| {}),
    );
    for number in 0..20 {
        names.get(&format!("{number}.test")).unwrap();
    }
    assert!(names.resolve_first(LONG).is_empty());
    assert!(most.load(Ordering::SeqCst) <= 4);
}

#[test]
fn the_system_resolver_knows_localhost() {
    let names = Resolver::new(Box::new(|_| {}));
    let name = names.get("localhost").unwrap();
    assert!(names.resolve_first(LONG).is_empty());
    assert!(name.first().is_some_and(|ip| ip.is_loopback()));
}

#[test]
fn names_that_hang_delay_no_other_service_and_no_peer() {
    let (_release, held) = unbounded::<()>();
    let lookup = move |host: &str| {
        if host.starts_with("hangs") {
            let _ = held.recv();
        }
        Ok(vec!["127.0.0.11".parse().unwrap()])
    };
    let (sender, changes) = unbounded();
    let names = Resolver::with(FAST, Box::new(lookup), report_to(sender));
    let hanging = [Use::Target(ServiceId(1)), Use::Changing]
        .into_iter()
        .cycle();
    let mut uses = BTreeMap::from_iter((0..40).map(|it| format!("hangs-{it}")).zip(hanging));
    uses.insert("other".to_owned(), Use::Target(ServiceId(2)));
    uses.insert("peer".to_owned(), Use::Changing);
    names.set_uses(uses.clone());
    for host in uses.keys() {
        names.get(host).unwrap();
    }
    let mut found = [(); 2].map(|()| changes.recv_timeout(LONG).unwrap().host);
    found.sort();
    assert_eq!(found, ["other", "peer"]);
}
