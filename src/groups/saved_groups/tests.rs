use super::*;

/// Builds saved groups from lines of the form `number name target...`. The name `-` means that the
/// group has no name.
fn groups(lines: &[&str]) -> Vec<SavedGroup> {
    let group = |line: &&str| {
        let words: Vec<&str> = line.split(' ').collect();
        SavedGroup {
            addresses: BTreeMap::new(),
            number: words[0].parse().unwrap(),
            routes: Routes::default(),
            stick_id: None,
            cluster_id: None,
            service: None,
            discovered: None,
            presence: Default::default(),
            name: (words[1] != "-").then(|| words[1].to_owned()),
            targets: words[2..].iter().map(|&word| word.to_owned()).collect(),
            order: StandingOrder::default(),
            has_left_cluster: false,
            is_unsent: false,
            is_gone: false,
        }
    };
    lines.iter().map(group).collect()
}

/// Matches the `new` groups with the `old` groups. Returns the pairs of old and new number, and the
/// warnings.
fn compared(old: &[&str], new: &[&str]) -> (Vec<(u32, u32)>, Vec<String>) {
    let renumbering = Renumbering::find(&groups(old), &groups(new));
    let numbers = renumbering.numbers.iter().map(|(old, new)| (old.0, new.0));
    (numbers.collect(), renumbering.warnings)
}

#[test]
fn renumbered_groups_are_recognised_by_name_and_by_targets() {
    for (old, new) in [
        (
            ["0 alder A", "1 birch B", "2 cedar C"],
            ["0 birch B", "1 cedar C"],
        ),
        (["0 - A", "1 - B", "2 - C"], ["0 - B", "1 - C"]),
        (
            ["0 alder A", "1 birch B", "2 cedar C"],
            ["0 birch X", "1 cedar Y"],
        ),
        // A name that several groups share is ignored, so these groups are matched by their
        // targets.
        (
            ["0 pine A", "1 pine B", "2 pine C"],
            ["0 pine B", "1 pine C"],
        ),
    ] {
        let (numbers, warnings) = compared(&old, &new);
        assert_eq!(numbers, [(1, 0), (2, 1)], "{new:?}");
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(
            warnings[0].contains(") was groups.1, groups.1 ("),
            "{warnings:?}"
        );
        assert!(warnings[0].contains("Their clients stay with them"));
    }
}

#[test]
fn ordinary_changes_are_not_warned_about() {
    let old = ["0 alder A", "1 birch B", "7 - C"];
    for new in [
        &old[..],
        &["0 alder A", "7 - C"],                         // a group is removed
        &["0 alder A", "1 birch B", "7 - C", "8 oak D"], // a group is added
        &["0 alder X", "1 birch B", "7 - C"],            // a group gets another address
        &["0 oak A", "1 birch B", "7 - C"],              // a group gets another name
        &["0 oak X", "1 birch B", "7 - Y"],              // two groups get other servers
        &["0 alder A D", "1 birch B", "7 - C"],          // a group gets one more target
        &["0 alder A", "1 birch A", "7 - C"],            // two groups share a server
        &["0 alder A", "1 birch B", "7 - C", "8 copy B"], // a new group shares a server
    ] {
        assert_eq!(compared(&old, new).1, [""; 0], "{new:?}");
    }
}

#[test]
fn swapped_targets_and_names_are_warned_about() {
    let old = ["0 alder A", "1 birch B"];
    let (_, warnings) = compared(&old, &["0 alder B", "1 birch A"]);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("groups.0 (alder) has the targets that groups.1 had before"));
    let (_, warnings) = compared(&old, &["0 birch A", "1 alder B"]);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("groups.0 (birch) has the name that groups.1 had before"));
    // Swapping both names and targets is the same as swapping the groups' numbers.
    let (numbers, warnings) = compared(&old, &["0 birch B", "1 alder A"]);
    assert_eq!(numbers, [(0, 1), (1, 0)]);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
}

#[test]
fn a_warning_about_many_groups_is_short() {
    let line = |number: u32, server: u32| format!("{number} - 10.0.0.{server}");
    let old: Vec<String> = (0..100).map(|at| line(at, at)).collect();
    let new: Vec<String> = (0..99).map(|at| line(at, at + 1)).collect();
    let [old, new] = [&old, &new].map(|lines| lines.iter().map(String::as_str).collect::<Vec<_>>());
    let (_, warnings) = compared(&old, &new);
    assert_eq!(warnings.len(), 1);
    assert!(
        warnings[0].contains("and so on for 94 more"),
        "{warnings:?}"
    );
}

fn config(text: &str) -> ProcessSettings {
    crate::config::valid(&format!("ports = [80]\nexpiration = 9\n{text}"))
}

fn adopt(saved: &mut SavedGroups, text: &str) {
    saved.save(saved.update_for(&config(text)));
}

/// Returns the number and the standalone stick id of each configured group.
fn stick_ids(saved: &SavedGroups) -> Vec<(u32, u32)> {
    let groups = saved.groups.iter().filter(|group| !group.is_gone);
    groups
        .map(|group| (group.number, group.standalone_id()))
        .collect()
}

#[test]
fn a_renumbered_group_keeps_its_stick_id() {
    let folder = tempfile::tempdir().unwrap();
    let mut saved = SavedGroups::load(&folder.path().join("sticks")).unwrap();
    let mut adopt = |groups: &[(u32, u32)]| {
        let group =
            |(number, server)| format!("[groups.{number}]\nportmap = \"10.0.0.{server}\"\n");
        let text: String = groups.iter().copied().map(group).collect();
        adopt(&mut saved, &text);
        stick_ids(&saved)
    };
    assert_eq!(adopt(&[(0, 1), (1, 2), (2, 3)]), [(0, 0), (1, 1), (2, 2)]);
    assert_eq!(adopt(&[(0, 2), (1, 3)]), [(0, 1), (1, 2)]);
    // The new group 2 gets the unused stick id 3, because stick id 2 is taken.
    assert_eq!(adopt(&[(0, 2), (1, 3), (2, 4)]), [(0, 1), (1, 2), (2, 3)]);
    assert_eq!(adopt(&[(0, 1), (1, 2), (2, 3)]), [(0, 0), (1, 1), (2, 2)]);
    // A new server that replaces group 1 under the same number inherits the group's stick id, and
    // so its clients.
    assert_eq!(adopt(&[(0, 1), (1, 9), (2, 3)]), [(0, 0), (1, 1), (2, 2)]);
}

#[test]
fn a_start_in_a_cluster_keeps_the_stick_ids_of_the_standalone_table() {
    let folder = tempfile::tempdir().unwrap();
    let save = folder.path().join("sticks");
    let alder = "portmap = \"10.0.0.1\"\n";
    let birch = "portmap = \"10.0.0.2\"\n";
    let alone = format!("[groups.0]\n{birch}[groups.1]\n{alder}");
    let in_cluster =
        format!("{alone}[[peers]]\nhost = \"localhost\"\nmac_address = \"02:00:00:00:00:01\"\n");
    let numbers = |update: &GroupUpdate| [0, 1].map(|id| update.id_in_cluster(StickId(id)));
    let (first, second) = (Some(StickId(0)), Some(StickId(1)));

    // If there is no groups file, as after an upgrade from a version without that file, the stick
    // ids stay unchanged.
    let mut saved = SavedGroups::load(&save).unwrap();
    let update = saved.update_for(&config(&in_cluster));
    assert_eq!(numbers(&update), [first, second]);

    adopt(
        &mut saved,
        &format!("[groups.0]\n{alder}[groups.1]\n{birch}"),
    );
    adopt(&mut saved, &alone);
    // Restart several times without the cluster forming. The standalone table remains, so its ids
    // must be converted alike at every start.
    for _ in 0..3 {
        let mut saved = SavedGroups::load(&save).unwrap();
        let config = config(&in_cluster);
        let update = saved.update_for(&config);
        assert_eq!(numbers(&update), [second, first]);
        let registry = GroupRegistry::new(1);
        update.apply_to(&config, &registry);
        let in_cluster = registry.of_configured(GroupId(0)).stick_id;
        assert_eq!(in_cluster, first, "all nodes go by the configuration");
        saved.save(update);
    }
    let mut saved = SavedGroups::load(&save).unwrap();
    adopt(&mut saved, &alone);
    assert_eq!(stick_ids(&saved), [(0, 1), (1, 0)]);
}

#[test]
fn an_order_stays_with_its_group_and_waits_for_a_removed_one() {
    let alder = "name = \"alder\"\nportmap = \"10.0.0.1\"\n";
    let birch = "name = \"birch\"\nportmap = \"10.0.0.2\"\n";
    let folder = tempfile::tempdir().unwrap();
    let save = folder.path().join("sticks");
    let mut saved = SavedGroups::load(&save).unwrap();
    adopt(
        &mut saved,
        &format!("[groups.0]\n{alder}[groups.1]\n{birch}"),
    );
    let kept = StandingOrder::default().after_command(Status::Draining, true);
    saved.set_orders(&BTreeMap::from([(GroupId(1), kept)]));
    let order = |saved: &SavedGroups, number| {
        let mut groups = saved.groups.iter();
        groups
            .find(|it| it.number == number && !it.is_gone)?
            .order
            .status
    };

    adopt(&mut saved, &format!("[groups.0]\n{birch}"));
    assert_eq!(order(&saved, 0), Some(Status::Draining));
    adopt(&mut saved, &format!("[groups.0]\n{alder}"));
    assert_eq!(order(&saved, 0), None, "the other group has that number");

    // The `drain --keep` survives a restart, and applies again when its group returns under a new
    // number.
    let mut saved = SavedGroups::load(&save).unwrap();
    adopt(
        &mut saved,
        &format!("[groups.0]\n{alder}[groups.5]\n{birch}"),
    );
    assert_eq!(order(&saved, 5), Some(Status::Draining));
    assert!(!saved.end_order_of_removed("birch"), "it is not gone");
    adopt(&mut saved, &format!("[groups.0]\n{alder}"));
    assert!(saved.end_order_of_removed("birch"));
    adopt(
        &mut saved,
        &format!("[groups.0]\n{alder}[groups.1]\n{birch}"),
    );
    assert_eq!(order(&saved, 1), None);
}

#[test]
fn a_damaged_file_is_set_aside_and_an_unreadable_one_stays() {
    let folder = tempfile::tempdir().unwrap();
    let save = folder.path().join("sticks");
    let path = path_beside(&save);
    for text in ["", "{}", "{\"version\":2,\"groups\":[]}"] {
        std::fs::write(&path, text).unwrap();
        assert_eq!(SavedGroups::read(&save).groups, []);
        assert!(path.exists(), "who only looks changes nothing");
        assert_eq!(SavedGroups::load(&save).unwrap().groups, []);
        assert!(!path.exists(), "{text:?}");
    }
    std::fs::create_dir(&path).unwrap();
    let error = SavedGroups::load(&save).unwrap_err();
    assert!(error.to_string().contains("sticks.groups"), "{error}");
}

/// Returns the stick ids that a node chooses for its groups.
///
/// - `known` lists the groups in the cluster's log, each as `stick id: number name target`.
/// - `own` lists the stick ids that this node has written to the log.
/// - `node` lists this node's groups in the same form as `known`. A stick id of `?` means that the
///   group has none yet.
fn cluster_ids(known: &[&str], own: &[u32], node: &[&str]) -> Vec<u32> {
    let read = |line: &&str| {
        let (id, group) = line.split_once(": ").unwrap();
        (groups(&[group])[0].label(), id.parse().ok().map(StickId))
    };
    let labels = known.iter().map(read);
    let known = KnownGroups {
        labels: labels.map(|(label, id)| (id.unwrap(), label)).collect(),
        own: own.iter().copied().map(StickId).collect(),
    };
    let mut node: Vec<_> = node.iter().map(read).collect();
    let ids = known.ids_for(&node);
    for (group, id) in node.iter_mut().zip(&ids) {
        group.1 = Some(*id);
    }
    assert_eq!(known.ids_for(&node), ids, "the ids settle at once");
    ids.iter().map(|id| id.0).collect()
}

#[test]
fn every_node_finds_the_ids_that_the_cluster_has_for_its_groups() {
    // The log has groups from two configurations: one node has B and C as groups 0 and 1, and
    // another node still has A as group 0.
    let known = ["1: 0 - B", "2: 1 - C", "0: 0 - A"];
    let all = [0, 1, 2];
    for (own, node, ids) in [
        // A new node gets the ids from the log, whichever of the two configurations it has.
        (&[][..], &["0: 0 - B", "1: 1 - C"][..], &[1, 2][..]),
        (&[], &["0: 0 - A", "1: 1 - B", "2: 2 - C"], &[0, 1, 2]),
        // Server X replaces C as group 1 and inherits its id. The added server Y gets its number as
        // its id.
        (&[], &["?: 0 - B", "?: 1 - X", "?: 7 - Y"], &[1, 2, 7]),
        // The node has replaced C by X and renumbered that group while it had no leader. The group
        // keeps its id.
        (&all, &["1: 0 - B", "2: 5 - X"], &[1, 2]),
        // A node whose disk was wiped must not give its group 2 the id 2, which belongs to C.
        (&[], &["0: 0 - B", "1: 1 - C", "2: 2 - X"], &[1, 2, 1 << 31]),
    ] {
        let found = cluster_ids(&known, own, node);
        let found: Vec<u32> = found.iter().map(|&id| id.min(1 << 31)).collect();
        assert_eq!(found, ids, "{node:?}");
    }
    assert_eq!(cluster_ids(&[], &[], &["?: 3 - A", "?: 4 - B"]), [3, 4]);
}

#[test]
fn two_nodes_that_gave_one_group_two_ids_take_the_later_one() {
    let known = ["4: 2 oak D", "3: 2 oak D"];
    assert_eq!(cluster_ids(&known, &[3], &["3: 2 oak D"]), [4]);
    assert_eq!(cluster_ids(&known, &[4], &["4: 2 oak D"]), [4]);
}

#[test]
fn the_ids_of_a_cluster_are_saved_and_follow_a_renumbering() {
    let folder = tempfile::tempdir().unwrap();
    let save = folder.path().join("sticks");
    let file = |servers: &[u32]| {
        let group = |(at, server)| format!("[groups.{at}]\nportmap = \"10.0.0.{server}\"\n");
        let groups: String = servers.iter().enumerate().map(group).collect();
        config(&format!(
            "{groups}[[peers]]\nhost = \"localhost\"\nmac_address = \"02:00:00:00:00:01\"\n"
        ))
    };
    let mut saved = SavedGroups::load(&save).unwrap();
    let mut update = saved.update_for(&file(&[1, 2, 3]));
    update.follow(&KnownGroups::default());
    saved.save(update);

    let update = SavedGroups::load(&save).unwrap().update_for(&file(&[2, 3]));
    let ids = [(0, 1), (1, 2)].map(|(number, id)| (GroupId(number), StickId(id)));
    assert_eq!(update.cluster_ids(), HashMap::from(ids));
    assert!(update.warnings()[0].contains("Their clients stay with them"));
}

#[test]
fn a_group_that_lives_on_passes_no_order_to_an_heir_that_another_node_has() {
    let service = |name: &str, ports: &str| {
        format!("services.{name} = {{ ports = {ports}, servers = '10.0.0.1' }}\n")
    };
    let file = |services: &str| crate::config::valid(&format!("expiration = 9\n{services}"));
    let folder = tempfile::tempdir().unwrap();
    let mut saved = SavedGroups::load(&folder.path().join("sticks")).unwrap();
    saved.save(saved.update_for(&file(&service("a", "[21, 22]"))));
    saved.groups[0].order = StandingOrder::default().after_command(Status::Disabled, false);
    let split = file(&(service("a", "21") + &service("b", "22")));
    let renamed = file(&service("b", "[21, 22]"));
    let heir = BTreeSet::from_iter(identities_of_name("b/10.0.0.1", &[]));
    for (config, of_others, inherits) in [
        (&split, &BTreeSet::new(), true),
        (&split, &heir, false),
        (&renamed, &heir, true),
    ] {
        let groups = saved.update_beside(config, of_others).groups;
        let heir = groups.iter().find(|it| it.service.as_deref() == Some("b"));
        assert_eq!(heir.unwrap().order.status.is_some(), inherits);
    }
}
