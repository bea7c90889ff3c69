//! With `TESTS_NAMED_SERVICE=1`, a test of the top level runs with its settings in a named service.
//!
//! The file gets a table `[services.under-test]` with every key that a service can have. The top level
//! keeps only the settings of the process, so a program that reads the wrong level finds defaults.
//! A named service has no numbered groups and its keys have a prefix: commands and requests are
//! translated on their way in, and logs, output and responses on their way out.
//!
//! The translation remembers the groups of the whole process, so each test needs a process of its own:
//! `.ci/tests named-service`. Without the variable, every function returns its input.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sha2::{Digest, Sha256};
use toml::{Table, Value};

/// The service that takes the place of the top level.
pub const SERVICE: &str = "under-test";

/// The keys that move into the service. `max_connections` stays, as at the top it limits the process.
pub const MOVED_KEYS: &[&str] = &[
    "ports",
    "udp_ports",
    "expiration",
    "key",
    "sticky",
    "failback",
    "strict_clients",
    "first_message_ports",
    "send_proxy_ports",
    "servers",
    "discover",
    "groups",
    "healthchecks",
    "weight",
    "drain",
    "disabled",
    "bind_addr",
    "ipv6_only",
    "freebind",
    "bind_source",
    "balance",
    "first_message_timeout",
    "connect_timeout",
    "idle_timeout",
    "idle_timeout_scope",
    "half_closed_timeout",
    "udp_timeout",
    "udp_responses",
    "tcp_keepalive",
    "queue_timeout",
    "allow",
    "allow_file",
    "deny",
    "deny_file",
    "deny_file_except",
    "unlimited_clients",
    "max_service_connections",
    "max_connections_per_client",
    "max_new_connections_per_second_per_client",
    "accept_proxy_from",
    "accept_proxy_optional_from",
    "accept_proxy_optional_timeout",
    "slow_start",
    "on_disabled",
    "drain_timeout",
    "send_proxy",
    "send_proxy_udp",
    "transparent",
];

/// Whether the switch is on.
pub fn is_on() -> bool {
    std::env::var_os("TESTS_NAMED_SERVICE").is_some_and(|value| value == "1")
}

/// One value for the top level, another for the named service.
pub fn either<T>(top_level: T, named: T) -> T {
    if is_on() { named } else { top_level }
}

/// A group that the test knows by its number.
#[derive(Clone, Debug)]
struct Group {
    number: u32,
    name: Option<String>,
    /// Its name in the service.
    table: String,
    /// The id that follows from that name.
    id: u32,
    /// Its number or its name, whichever the last command had.
    last_word: Option<String>,
}

/// Ids that follow from a name begin here.
const FIRST_ID: u32 = 1 << 31;

/// So many groups keep their order.
const ORDERED: u32 = 64;

impl Group {
    /// Groups take turns in the order of their ids, and tests expect the order of their numbers. So the
    /// name gets a suffix with which its id falls into the `number`th part of all ids.
    fn new(number: u32, name: Option<String>) -> Group {
        let plain = name.as_deref().unwrap_or_default().chars();
        let plain: String = plain.filter(char::is_ascii_alphanumeric).take(32).collect();
        let mut candidates = (0..100_000).map(|suffix| {
            let table = format!("g{number}-{plain}-{suffix}x");
            (id_of(&table), table)
        });
        let part = |id: u32| (id - FIRST_ID) / (FIRST_ID / ORDERED);
        let found = candidates.find(|(id, _)| number >= ORDERED || part(*id) == number);
        let (id, table) = found.expect("one suffix in 64 fits");
        Group {
            number,
            name,
            table,
            id,
            last_word: None,
        }
    }

    /// `1 (birch)`
    fn label(&self) -> String {
        match &self.name {
            Some(name) => format!("{} ({name})", self.number),
            None => self.number.to_string(),
        }
    }
}

/// The id of a group of the service. All nodes and versions must agree on it, so it never changes.
fn id_of(table: &str) -> u32 {
    let hash = |text: String| u64::from_be_bytes(Sha256::digest(text)[..8].try_into().unwrap());
    let service = hash(format!("service {SERVICE}")) as u32;
    let hash = hash(format!("group {service} {table}"));
    FIRST_ID + (hash % u64::from(u32::MAX - FIRST_ID)) as u32
}

/// The groups of all files so far, the latest last.
fn groups() -> MutexGuard<'static, Vec<Group>> {
    static GROUPS: Mutex<Vec<Group>> = Mutex::new(Vec::new());
    GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The file with its top level's service in a named one. `env`: the variables of the process, of which
/// `TCPFFEE_KEY_TYPE` becomes the service's `key`. A file that is not TOML, or has services, stays.
pub fn file(text: &str, env: &[(String, String)]) -> String {
    let top = is_on().then(|| text.parse::<Table>().ok()).flatten();
    let Some(mut top) = top.filter(|top| !top.contains_key("services")) else {
        return text.to_owned();
    };
    let moved = MOVED_KEYS.iter().filter_map(|key| top.remove_entry(*key));
    let mut service: Table = moved.collect();
    if service.is_empty() {
        return text.to_owned();
    }
    if let Some(Value::Table(groups)) = service.get_mut("groups") {
        *groups = std::mem::take(groups).into_iter().map(named).collect();
    }
    if let Some(key) = key_of(env) {
        service.entry("key").or_insert(key);
    }
    let services = Table::from_iter([(SERVICE.to_owned(), service.into())]);
    top.insert("services".to_owned(), services.into());
    toml::to_string(&top).expect("what was read can be written")
}

/// A table `[groups.N]` as a group with a name.
fn named((title, mut keys): (String, Value)) -> (String, Value) {
    let (Ok(number), Some(table)) = (title.parse(), keys.as_table_mut()) else {
        return (title, keys);
    };
    let name = table.remove("name");
    let group = Group::new(number, name.and_then(|it| Some(it.as_str()?.to_owned())));
    let mut groups = groups();
    groups.retain(|known| known.table != group.table);
    groups.push(group.clone());
    (group.table, keys)
}

fn key_of(env: &[(String, String)]) -> Option<Value> {
    let variable = |name: &str| Some(env.iter().rfind(|(it, _)| it == name)?.1.as_str());
    let slice = || {
        let start = variable("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_START").unwrap_or("0");
        let end = variable("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_END")?;
        Some(format!("{{ slice = [{start}, {end}] }}"))
    };
    let key = match variable("TCPFFEE_KEY_TYPE")?.to_uppercase().as_str() {
        "NONE" => "'everybody'".to_owned(),
        "FIRST_MESSAGE_SLICE" => slice()?,
        "IP_WITH_FIRST_MESSAGE_SLICE" => format!("['address', {}]", slice()?),
        _ => return None,
    };
    key.parse().ok()
}

/// The variables without those that [`file`] has turned into a key.
pub(crate) fn variables(env: &[(String, String)]) -> Vec<(String, String)> {
    let is_moved =
        |name: &str| is_on() && name.starts_with("TCPFFEE_KEY_") && key_of(env).is_some();
    let kept = env.iter().filter(|(name, _)| !is_moved(name));
    kept.cloned().collect()
}

/// The arguments of a command, with the service's names for groups and keys.
pub fn arguments(words: &[&str]) -> Vec<String> {
    let mut groups = groups();
    let has_groups = !groups.is_empty();
    let mut group = |word: &str| {
        let mut all = groups.iter_mut();
        let group =
            all.rfind(|it| it.number.to_string() == word || it.name.as_deref() == Some(word))?;
        group.last_word = Some(word.to_owned());
        Some(format!("{SERVICE}/{}", group.table))
    };
    let mut translated = |at: usize| {
        let word = words[at];
        match words[..at] {
            _ if !has_groups || word.starts_with('-') => None,
            [.., "sticks", "remove"] | [.., "--key"] => Some(format!("{SERVICE}@{word}")),
            [.., "--group"] | [.., "sticks", "move", _] => group(word),
            ["drain" | "disable" | "enable", ..] if words[at - 1] != "--timeout" => group(word),
            _ => None,
        }
    };
    let all = (0..words.len()).map(|at| translated(at).unwrap_or_else(|| words[at].to_owned()));
    all.collect()
}

/// The path of a request, with ids in place of the numbers of groups, and the service before a key.
pub(crate) fn path(path: &str) -> String {
    let groups = groups();
    let mut path = path.to_owned();
    if !groups.is_empty() && !path.ends_with('/') {
        path = path.replace("/stick_table/", &format!("/stick_table/{SERVICE}@"));
    }
    for before in ["/groups/", "group=", "/groups?after="] {
        let Some((head, rest)) = path.split_once(before) else {
            continue;
        };
        let (number, tail) = rest.split_at(rest.find(['&', '/', '?']).unwrap_or(rest.len()));
        if let Some(group) = groups.iter().rfind(|it| it.number.to_string() == number) {
            path = format!("{head}{before}{}{tail}", group.id);
        }
    }
    path
}

/// What the program has written, as it would be for the top level.
pub fn output(text: String) -> String {
    let groups = groups();
    if groups.is_empty() {
        return text;
    }
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '-');
    let words = BTreeSet::from_iter(words.filter(|word| word.len() > 4));
    let ids = BTreeSet::from_iter(words.iter().filter_map(|word| word.parse::<u32>().ok()));
    let is_named = |it: &&Group| ids.contains(&it.id) || words.contains(it.table.as_str());
    let names = Vec::from_iter(groups.iter().filter(is_named).flat_map(names_of));
    let text = replace_all(text, names);
    let marks = [
        format!("{SERVICE}@"),
        format!("services.{SERVICE}."),
        format!(" service={SERVICE}"),
        format!(" of service {SERVICE}"),
        format!(" for {SERVICE}"),
        format!(",service=\"{SERVICE}\""),
        format!(",\"service\":\"{SERVICE}\""),
    ];
    replace_all(text, marks.map(|mark| (mark, String::new())))
}

fn replace_all(text: String, pairs: impl IntoIterator<Item = (String, String)>) -> String {
    let pairs = pairs.into_iter();
    pairs.fold(text, |text, (from, to)| text.replace(&from, &to))
}

/// The ways in which the program names a group of the service, each with that for a numbered group.
fn names_of(group: &Group) -> Vec<(String, String)> {
    let Group { number, table, .. } = group;
    let full = format!("{SERVICE}/{table}");
    let json = serde_json::json!(group.name);
    let name = group.name.clone().unwrap_or_default();
    // The program repeats how a command has named the group.
    let word = group.last_word.clone().unwrap_or_default();
    let before_number = [
        "group=",
        "tcpffee drain ",
        "tcpffee disable ",
        "tcpffee enable ",
    ];
    let by_number = before_number.map(|it| (format!("{it}{full}"), format!("{it}{number}")));
    let others = [
        // Only groups without a number have these last labels.
        (
            format!(",name=\"{table}\",service=\"{SERVICE}\"}}"),
            "}".to_owned(),
        ),
        (format!("{full}` received"), format!("{word}` received")),
        (format!("{full} is empty"), format!("{word} is empty")),
        (full, group.label()),
        (group.id.to_string(), number.to_string()),
        (format!("groups.{table}"), format!("groups.{number}")),
        (format!("name=\"{table}\""), format!("name={name:?}")),
        (format!("name\":\"{table}\""), format!("name\":{json}")),
        (table.clone(), name),
    ];
    by_number.into_iter().chain(others).collect()
}
