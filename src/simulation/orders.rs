//! Scripted tests of drain, disable and enable orders while the nodes' configuration files change.

use super::files::{File, Server};
use super::odds::{CALM, Odds};
use super::outages::{ALONE_MS, FOREVER};
use super::world::World;
use crate::groups::Status::{self, Disabled, Draining, Up};

const X: Server = Server(1);
const CLIENT: u32 = 100;

fn started(nodes: usize) -> World {
    started_with(World::new(0, nodes, 0, CALM))
}

fn started_with(mut world: World) -> World {
    world.follows_files = false;
    world.run(1_000);
    world
}

fn without_x() -> File {
    File::default().with(X, |it| it.is_removed = true)
}

fn order(world: &mut World, host: usize, server: Server, status: Status, keep: bool) {
    world.order(host, server, status, keep).unwrap();
    world.run(500);
}

fn reload(world: &mut World, hosts: &[usize], file: File) {
    for &host in hosts {
        world.reload(host, file);
        world.run(500);
    }
}

fn status(world: &World, host: usize, server: Server) -> Option<Status> {
    world.hosts[host].with_group(server, |it| it.status())
}

/// Returns the key of a client that sticks to the server `X`. The client's connection stays open,
/// so its stick does not expire.
fn client_of_x(world: &mut World) -> u32 {
    (CLIENT..).find(|&key| world.open(0, key) == X).unwrap()
}

#[test]
fn an_order_stays_while_its_group_leaves_one_file_after_the_other() {
    for (keep, host) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut world = started(2);
        let client = client_of_x(&mut world);
        order(&mut world, 1, X, Disabled, keep);
        reload(&mut world, &[0], without_x());
        world.run(2_000);
        assert_eq!(status(&world, 1, X), Some(Disabled));
        assert!(world.visit(host, client).is_some_and(|it| it != X));
    }
}

#[test]
fn an_order_applies_to_the_groups_of_a_dead_node() {
    let mut world = started(3);
    let client = client_of_x(&mut world);
    world.switch_off(2, FOREVER);
    order(&mut world, 0, X, Disabled, true);
    reload(&mut world, &[0, 1], without_x());
    world.run(2_000);
    assert!(world.visit(0, client).is_some_and(|it| it != X));
}

#[test]
fn a_plain_order_outlasts_reloads_and_the_restart_of_its_node() {
    let mut world = started(3);
    order(&mut world, 2, X, Draining, false);
    world.switch_off(2, 100);
    reload(&mut world, &[1], File::default());
    world.run(3_000);
    assert_eq!(
        [0, 2].map(|host| status(&world, host, X)),
        [Some(Draining); 2]
    );
}

#[test]
fn a_plain_order_ends_when_no_running_node_has_its_group() {
    for (removed_on, is_other_dead, expected) in [
        (&[0][..], false, Draining),
        (&[0, 1], false, Draining),
        (&[0, 1], true, Up),
        (&[0, 1, 2], false, Up),
    ] {
        let mut world = started(3);
        order(&mut world, 0, X, Draining, false);
        if is_other_dead {
            world.switch_off(2, FOREVER);
        }
        reload(&mut world, removed_on, without_x());
        world.run(if is_other_dead { 70_000 } else { 2_000 });
        reload(&mut world, removed_on, File::default());
        assert_eq!(status(&world, 0, X), Some(expected), "{removed_on:?}");
    }
}

#[test]
fn a_reload_of_a_node_that_is_cut_off_ends_no_newer_order() {
    let mut world = started(3);
    order(&mut world, 0, X, Draining, false);
    world.cut(2, FOREVER);
    order(&mut world, 0, X, Disabled, true);
    reload(&mut world, &[2], File::default());
    world.cut(2, 0);
    world.run(2_000);
    assert_eq!(
        [0, 2].map(|host| status(&world, host, X)),
        [Some(Disabled); 2]
    );
}

#[test]
fn the_order_of_a_removed_group_waits_for_it_until_any_node_ends_it() {
    for is_enabled in [false, true] {
        let mut world = started(2);
        // Remove the group from node 1 first, so that node 1 never saves the drain order below.
        reload(&mut world, &[1], without_x());
        order(&mut world, 0, X, Draining, true);
        reload(&mut world, &[0], without_x());
        if is_enabled {
            order(&mut world, 1, X, Up, false);
            assert!(world.order(0, X, Up, false).is_err(), "there is none left");
        }
        reload(&mut world, &[1, 0], File::default());
        let expected = Some(if is_enabled { Up } else { Draining });
        assert_eq!([0, 1].map(|host| status(&world, host, X)), [expected; 2]);
    }
}

#[test]
fn enable_for_a_removed_group_outlasts_the_restart_of_a_node_that_is_alone() {
    let mut world = started(2);
    order(&mut world, 0, X, Draining, true);
    reload(&mut world, &[0, 1], without_x());
    world.cut(1, FOREVER);
    world.run(ALONE_MS);
    order(&mut world, 0, X, Up, false);
    world.switch_off(0, 100);
    world.cut(1, 0);
    world.run(3_000);
    reload(&mut world, &[1, 0], File::default());
    assert_eq!([0, 1].map(|host| status(&world, host, X)), [Some(Up); 2]);
}

#[test]
fn a_later_server_at_a_discovered_address_has_only_a_kept_order() {
    let [first, second] = Server::DISCOVERED;
    for (keep, is_enabled, expected) in [
        (true, false, Draining),
        (true, true, Up),
        (false, false, Up),
    ] {
        let mut world = started_with(World::new(
            0,
            2,
            0,
            Odds {
                discover: 1,
                ..CALM
            },
        ));
        order(&mut world, 0, first, Draining, keep);
        world.operator.listed = vec![second];
        world.run(30_000);
        assert_eq!(status(&world, 1, first), None, "it is forgotten");
        if is_enabled {
            order(&mut world, 1, first, Up, false);
        }
        world.operator.listed = vec![first];
        world.run(30_000);
        assert_eq!(
            [0, 1].map(|host| status(&world, host, first)),
            [Some(expected); 2]
        );
    }
}

#[test]
fn an_order_follows_a_new_name_and_does_not_stay_with_the_old_one() {
    let renamed = File::default().with(X, |it| it.is_renamed = true);
    let mut world = started(2);
    order(&mut world, 0, X, Disabled, true);
    reload(&mut world, &[0], renamed);
    let own = world.hosts[1].with_group(X, |it| it.intended_status());
    assert_eq!(
        own,
        Some(Disabled),
        "the other node has it, should it be alone"
    );
    reload(&mut world, &[1], renamed);
    assert_eq!(
        [0, 1].map(|host| status(&world, host, X)),
        [Some(Disabled); 2]
    );
    let orders = &world.hosts[0].replica.roles().orders;
    assert_eq!(orders.values().filter(|it| it.order.keeps_out()).count(), 1);
}

#[test]
fn an_unsent_enable_outlasts_a_rename_and_a_restart() {
    let renamed = File::default().with(X, |it| it.is_renamed = true);
    for others_tried_the_name in [true, false] {
        let mut world = started(3);
        order(&mut world, 0, X, Draining, true);
        world.cut(1, FOREVER);
        world.run(2_000); // until the lease has ended, so that the order is not even proposed
        order(&mut world, 1, X, Up, false);
        if others_tried_the_name {
            reload(&mut world, &[0, 2], renamed);
            reload(&mut world, &[0, 2], File::default());
        }
        world.hosts[1].machine.file = renamed;
        world.switch_off(1, 100);
        world.cut(1, 0);
        world.run(3_000);
        let statuses = [0, 1].map(|host| status(&world, host, X));
        assert_eq!(statuses, [Some(Up); 2], "{others_tried_the_name}");
    }
}

#[test]
fn an_order_reaches_no_other_group_while_a_cluster_forms_from_differently_numbered_files() {
    for seed in 0..40 {
        let mut world = World::new(seed, 3, 0, CALM);
        world.shuffle_files();
        order(&mut world, 0, X, Disabled, true);
        world.run(1_000);
        for server in Server::IN_FILES {
            let expected = if server == X { Disabled } else { Up };
            assert_eq!(
                status(&world, 1, server),
                Some(expected),
                "seed {seed}:\n{}",
                world.log_of(0, world.now)
            );
        }
    }
}
