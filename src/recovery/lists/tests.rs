use std::net::Ipv4Addr;

use super::*;

const VIRTUAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 200));
const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

/// A node without addresses, whose peer 1 has the virtual IP and one connection.
struct Scene {
    lists: Lists,
    now: Millis,
}

fn pages(sessions: u8) -> Pages {
    [(
        0,
        Page::of(&Vec::from_iter(
            (0..sessions).map(|it| (it, Record::example(it))),
        )),
    )]
    .into()
}

fn update(from: u64, addresses: &[IpAddr]) -> Update {
    Update {
        from,
        addresses: addresses.iter().copied().collect(),
        is_moving: false,
    }
}

impl Scene {
    fn new() -> Scene {
        let mut scene = Scene {
            lists: Lists::default(),
            now: Millis(0),
        };
        scene.lists.reset_after = Some(Duration::ZERO);
        scene.hold(&[]);
        scene.hear(&update(1, &[VIRTUAL]), 1);
        scene
    }

    /// The same with the default `reset_lost_after`.
    fn patient() -> Scene {
        let mut scene = Scene::new();
        let file = crate::config::valid("ports = 1\nexpiration = 9\nservers = '10.0.0.9'");
        scene.lists.reset_after = file.reset_lost_after.0;
        scene
    }

    fn hold(&mut self, addresses: &[IpAddr]) {
        let all = addresses.iter().copied().collect();
        self.lists.set_own(
            OwnAddresses {
                all,
                ..OwnAddresses::default()
            },
            self.now,
        );
    }

    fn hear(&mut self, update: &Update, sessions: u8) {
        self.now.0 += 1;
        assert!(self.lists.update(1, update, pages(sessions), self.now));
    }

    /// Returns the number of connections that are found to be lost after `ms` milliseconds.
    fn lost_after(&mut self, ms: u64) -> usize {
        self.now.0 += ms;
        self.lists
            .take_losses(false, self.now)
            .iter()
            .flat_map(Loss::records)
            .count()
    }
}

#[test]
fn a_silent_peers_list_is_used_once_when_the_address_arrives() {
    let mut scene = Scene::new();
    assert_eq!(scene.lost_after(500), 0);
    scene.hold(&[VIRTUAL]);
    assert_eq!([400, 100, 100].map(|ms| scene.lost_after(ms)), [0, 1, 0]);
    scene.hold(&[]);
    scene.hold(&[VIRTUAL]);
    assert_eq!(scene.lost_after(100), 0);
    assert!(scene.lists.is_only_here(VIRTUAL));
    scene.hear(&update(1, &[VIRTUAL]), 1);
    assert!(!scene.lists.is_only_here(VIRTUAL));
}

#[test]
fn a_peer_that_still_has_the_address_must_give_it_up_soon() {
    for (ms, lost) in [(5_000, 1), (15_000, 0)] {
        let mut scene = Scene::new();
        scene.hold(&[VIRTUAL]);
        scene.hear(&update(1, &[VIRTUAL]), 1);
        assert_eq!(scene.lost_after(ms), 0);
        scene.hear(&update(1, &[]), 1);
        assert_eq!(scene.lost_after(0), lost);
    }
}

#[test]
fn connections_that_a_peer_closes_without_its_address_are_lost() {
    let mut scene = Scene::new();
    scene.hear(&update(1, &[]), 0);
    scene.hold(&[VIRTUAL]);
    assert_eq!(scene.lost_after(0), 1);
}

#[test]
fn no_list_is_used_that_is_old_or_replaced_or_for_ecmp() {
    let changes: [fn(&mut Scene); 4] = [
        |it| it.now.0 += 600_000,
        |it| it.hear(&update(2, &[VIRTUAL]), 0),
        |it| {
            assert!(
                it.lists
                    .update(2, &update(1, &[VIRTUAL]), Pages::new(), it.now)
            );
            assert!(!it.lists.update(1, &update(1, &[VIRTUAL]), pages(1), it.now));
        },
        |it| {
            it.hold(&[VIRTUAL]);
            it.lists.own.anycast.insert(VIRTUAL);
            assert_eq!(it.lost_after(0), 0);
        },
    ];
    for change in changes {
        let mut scene = Scene::new();
        scene.now.0 += 3_000;
        change(&mut scene);
        scene.hold(&[VIRTUAL]);
        assert_eq!(scene.lost_after(3_000), 0);
    }
}

#[test]
fn an_evacuation_loses_sessions_only_if_the_address_stays_without_them() {
    type Ending = fn(&mut Scene);
    let endings: [(Ending, usize); 3] = [
        (|it| it.lists.note_evacuated(&[VIRTUAL], it.now), 0),
        (|it| it.hold(&[]), 0),
        (|_| {}, 1),
    ];
    for (end, lost) in endings {
        let mut scene = Scene::new();
        scene.hear(
            &Update {
                is_moving: true,
                ..update(1, &[])
            },
            1,
        );
        scene.hold(&[VIRTUAL]);
        assert_eq!(scene.lost_after(500), 0);
        scene.now.0 += 8_000;
        assert!(scene.lists.take_losses(true, scene.now).is_empty());
        end(&mut scene);
        assert_eq!(scene.lost_after(3_000), lost);
    }
}

#[test]
fn a_saved_list_waits_for_an_address_unless_a_peer_has_had_it() {
    for (at_peer, lost) in [(&[][..], 1), (&[VIRTUAL], 0)] {
        let mut scene = Scene {
            lists: Lists::default(),
            now: Millis(0),
        };
        scene.hold(&[SOURCE]);
        scene
            .lists
            .add_saved(Owner::PreviousProcess, pages(1), Duration::ZERO, scene.now);
        assert_eq!(scene.lost_after(0), 1);
        scene.hear(&update(1, at_peer), 0);
        scene.hold(&[SOURCE, VIRTUAL]);
        assert_eq!(scene.lost_after(3_000), lost);
    }
}

#[test]
fn a_peers_connections_are_lost_only_when_the_address_has_stayed_for_15_s() {
    let mut scene = Scene::patient();
    scene.hold(&[VIRTUAL]);
    assert_eq!(scene.lost_after(14_000), 0);
    assert!(!scene.lists.awaits_udp());
    scene.hold(&[]);
    scene.hold(&[VIRTUAL]);
    assert_eq!([14_999, 1, 1].map(|ms| scene.lost_after(ms)), [0, 1, 0]);
}

#[test]
fn a_frozen_peer_that_wakes_up_loses_its_connections_only_with_the_address() {
    for (kept, lost) in [(&[VIRTUAL][..], 0), (&[], 1)] {
        let mut scene = Scene::patient();
        scene.hold(&[VIRTUAL]);
        assert_eq!(scene.lost_after(12_000), 0);
        scene.hear(&update(1, &[VIRTUAL]), 1);
        scene.hear(&update(1, kept), 1);
        assert_eq!([0, 3_000].map(|ms| scene.lost_after(ms)), [0, lost]);
    }
}

#[test]
fn a_list_outlives_a_holder_that_had_no_time_for_its_resets() {
    for (held_ms, lost) in [(5_000, 1), (16_000, 0)] {
        let mut scene = Scene::patient();
        for ms in [3_000, held_ms] {
            scene.now.0 += ms;
            scene.hear(&update(2, &[VIRTUAL]), 0);
        }
        scene.hear(&update(2, &[]), 0);
        scene.hold(&[VIRTUAL]);
        assert_eq!(scene.lost_after(15_000), lost);
    }
}

#[test]
fn resets_that_are_not_due_yet_stay_in_the_saved_list() {
    let mut scene = Scene::patient();
    scene.hold(&[VIRTUAL]);
    for (ms, saved) in [(14_000, 1), (1_000, 0)] {
        scene.lost_after(ms);
        assert_eq!(scene.lists.pages_of_peers(scene.now).len(), saved);
    }
}

#[test]
fn a_quick_evacuation_back_leaves_the_resets_to_the_restarted_node() {
    let mut scene = Scene::patient();
    scene
        .lists
        .add_saved(Owner::PreviousProcess, pages(2), Duration::ZERO, scene.now);
    scene.hear(&update(1, &[VIRTUAL]), 1);
    scene.hold(&[VIRTUAL]);
    scene.lists.note_evacuated(&[VIRTUAL], scene.now);
    assert_eq!([0, 15_000].map(|ms| scene.lost_after(ms)), [2, 0]);
}

#[test]
fn an_evacuation_during_the_wait_leaves_the_resets_to_the_third_node() {
    let mut scene = Scene::patient();
    scene.now.0 += 3_000;
    scene.hear(&update(2, &[VIRTUAL]), 5);
    scene.hold(&[VIRTUAL]);
    scene.lists.note_evacuated(&[VIRTUAL], scene.now);
    assert_eq!([0, 15_000].map(|ms| scene.lost_after(ms)), [0, 1]);
}

#[test]
fn a_shorter_wait_applies_to_an_address_that_has_waited_for_longer() {
    let mut scene = Scene::patient();
    scene.hold(&[VIRTUAL]);
    assert_eq!(scene.lost_after(13_000), 0);
    scene.lists.set_reset_after(Some(Duration::ZERO), scene.now);
    assert_eq!(scene.lost_after(0), 1);
}
