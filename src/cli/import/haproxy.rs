//! Reads a stick table and its servers from HAProxy's admin socket, with `show table` and
//! `show servers state`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use socket2::{SockAddr, Socket, Type};

use super::{Import, Input, ask, read_all};
use crate::cli::client::{Failure, RunningProcess};
use crate::cli::output::{escaped, print};
use crate::config::MAX_SLICE_END;
use crate::control::import::{ForeignServer, ImportStep, KeyForm, Matches};
use crate::control::stick_line::StickLine;
use crate::stick_table::KeyRef;
use crate::util::bytes::hex_digit;
use crate::util::{counted, listed};

/// The timeout for connecting to HAProxy's admin socket, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of table, server or group names that one message lists.
const MAX_LISTED: usize = 20;
/// HAProxy cuts keys after this many bytes in a table of the type `string` without `len`.
const DEFAULT_STRING_BYTES: usize = 31;
/// The command that lists HAProxy's tables. It is the first request of an import.
const LIST_TABLES: &str = "show table";

const NO_SERVER: &str = "HAProxy has no server for the client";

struct Table {
    name: String,
    /// HAProxy's type of the table's keys: `ip`, `ipv6`, `string`, `binary` or `integer`.
    key_type: String,
}

/// One entry in the output of HAProxy's `show table`, such as `0x5564: key=192.0.2.7 use=0
/// exp=299399 server_id=1 server_key=alder`.
struct Entry<'t> {
    /// The client's key as HAProxy prints it, still with backslash escapes.
    key: &'t str,
    /// The time until the entry expires, or 0 if the HAProxy table has no `expire`.
    left_ms: u64,
    server: ServerRef<'t>,
}

/// How an HAProxy stick table entry refers to its server. As in HAProxy, `server_key` is preferred
/// to `server_id`, because ids change when `haproxy.cfg` is edited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ServerRef<'t> {
    /// The `server_key` field: the server's name, or its address if the table has `srvkey addr`.
    Key(&'t str),
    Id(&'t str),
    /// The entry has no server. HAProxy uses it only for counting connections.
    None,
}

/// One server in the output of HAProxy's `show servers state`.
struct Server<'t> {
    id: &'t str,
    target: ForeignServer,
}

pub(super) fn read(
    socket: &str,
    import: &Import,
    process: &RunningProcess,
) -> Result<Input, Failure> {
    let refused = |why| Failure::refused([format!("HAProxy at {socket}: {why}")]);
    let table = choose_table(socket, import.table.as_deref()).map_err(refused)?;
    let dump = request(socket, &format!("show table {}", table.name)).map_err(refused)?;
    let entries = entries(&dump).map_err(refused)?;
    let state = request(socket, "show servers state").map_err(refused)?;
    let servers = servers(&state).map_err(refused)?;

    let mut input = Input {
        name: format!("HAProxy's table {}", table.name),
        ..Input::default()
    };
    if entries.is_empty() {
        input.tally.warnings.insert(format!(
            "warning: {} is empty; import from the HAProxy that has the clients, before it is reloaded",
            input.name
        ));
    }
    let used = BTreeSet::from_iter(entries.iter().map(|it| it.server));
    if used.iter().all(|it| *it == ServerRef::None) {
        entries
            .iter()
            .for_each(|it| input.tally.skip(it.key, NO_SERVER));
        return Ok(input);
    }
    let targets = Vec::from_iter(used.iter().map(|it| it.targets(&servers, &table.name)));
    let matches: Matches = ask(
        process,
        ImportStep::Match {
            servers: targets.clone(),
            service: import.service.clone(),
        },
    )?;
    let groups = targets
        .iter()
        .zip(&matches.groups)
        .map(|(targets, groups)| only_group(targets, groups));
    let groups = BTreeMap::from_iter(used.into_iter().zip(groups));
    // Print which group each HAProxy server was matched to, so that the operator notices a wrong
    // match.
    let matched = targets
        .iter()
        .zip(groups.values())
        .filter_map(|(targets, group)| {
            Some(format!(
                "{} → group {}",
                listed(targets, MAX_LISTED),
                group.as_ref().ok()?
            ))
        });
    for line in BTreeSet::from_iter(matched) {
        print(&escaped(&format!("table {}: {line}", table.name)));
    }
    if let KeyForm::Message { max_bytes } = matches.key {
        let warning = table.cut_keys_warning(socket, &entries, max_bytes);
        input.tally.warnings.extend(warning);
    }
    for (number, entry) in (2..).zip(entries) {
        let key = table.key(entry.key, matches.key).map_err(refused)?;
        let seconds = (entry.left_ms > 0).then(|| entry.left_ms.div_ceil(1_000));
        match groups[&entry.server].clone() {
            Ok(group) => input.lines.push((
                number,
                StickLine {
                    key,
                    group,
                    seconds,
                },
            )),
            Err(why) => input.tally.skip(&key, why),
        }
    }
    Ok(input)
}

fn only_group(targets: &[ForeignServer], groups: &[String]) -> Result<String, String> {
    let server = listed(targets, MAX_LISTED);
    match groups {
        [group] => Ok(group.clone()),
        [] if targets.is_empty() => Err(NO_SERVER.to_owned()),
        [] => Err(format!(
            "no group has HAProxy's server {server} as its target"
        )),
        _ => Err(format!(
            "several groups fit HAProxy's server {server}: {}; give the right one the server's name",
            listed(groups, MAX_LISTED)
        )),
    }
}

/// Sends one command to HAProxy on a new connection, and returns the response. Fails unless the
/// response ends with an empty line, as every complete response does.
fn request(socket: &str, command: &str) -> Result<String, String> {
    let exchange = || {
        let mut stream = connect(socket)?;
        stream.write_all(format!("{command}\n").as_bytes())?;
        // HAProxy's master socket ends its answer only after a half-close. Later requests do without
        // one, because a relay such as socat could then cut off a long answer.
        if command == LIST_TABLES {
            stream.shutdown(Shutdown::Write)?;
        }
        read_all(stream)
    };
    let answer = exchange().map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => format!("no answer to `{command}` within {} s", TIMEOUT.as_secs()),
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            format!("{error}; expected the address of `stats socket` in haproxy.cfg")
        }
        _ => format!("`{command}` failed: {error}"),
    })?;
    let answer = String::from_utf8_lossy_owned(answer);
    if answer != "\n" && !answer.ends_with("\n\n") {
        return Err(format!(
            "the answer to `{command}` is cut off, or this is no `stats socket`"
        ));
    }
    Ok(answer)
}

fn connect(socket: &str) -> io::Result<Socket> {
    let addresses = if socket.contains(':') && !socket.contains('/') && !Path::new(socket).exists()
    {
        socket.to_socket_addrs()?.map(SockAddr::from).collect()
    } else {
        vec![SockAddr::unix(socket)?]
    };
    let connect = |address: &SockAddr| {
        let stream = Socket::new(address.domain(), Type::STREAM, None)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.connect(address).map(|()| stream)
    };
    let mut result = Err(ErrorKind::NotFound.into());
    for address in &addresses {
        result = result.or_else(|_| connect(address));
    }
    result
}

fn unexpected(line: &str) -> String {
    if line.contains("insufficient privileges") || line.starts_with("Permission denied") {
        return "its `stats socket` needs `level operator` or `level admin`".to_owned();
    }
    if line.starts_with("Unknown command") {
        return "this seems to be the master socket, which has no tables; use the address of \
                `stats socket` in haproxy.cfg"
            .to_owned();
    }
    format!(
        "unexpected answer {:?}; expected the address of `stats socket` in haproxy.cfg",
        format!("{line:.80}")
    )
}

/// Selects the HAProxy table named `wanted`, or else the only table that stores servers. Only names
/// that HAProxy itself has listed are put into commands, never the user's input.
fn choose_table(socket: &str, wanted: Option<&str>) -> Result<Table, String> {
    let mut tables = Vec::new();
    for line in request(socket, LIST_TABLES)?
        .lines()
        .filter(|it| !it.is_empty())
    {
        let table = Table::parse(line).ok_or_else(|| unexpected(line))?;
        // Test whether the table stores servers, by filtering on `server_id`. HAProxy rejects the
        // filter if the table lacks that field. Otherwise it prints only the table's header,
        // because no id is negative.
        if request(
            socket,
            &format!("show table {} data.server_id lt 0", table.name),
        )?
        .starts_with('#')
        {
            tables.push(table);
        }
    }
    let names = listed(tables.iter().map(|it| &it.name), MAX_LISTED);
    if tables.is_empty() {
        return Err(
            "it has no stick table with servers; `balance source` and other hashes keep none"
                .to_owned(),
        );
    }
    match wanted {
        None if tables.len() == 1 => Ok(tables.remove(0)),
        None => Err(format!(
            "it has several tables; choose one with --table: {names}"
        )),
        Some(name) => {
            let found = tables.into_iter().find(|it| it.name == name);
            found.ok_or_else(|| {
                format!("no table with servers is called {name:?}; choose from {names}")
            })
        }
    }
}

impl Table {
    /// Parses a table header such as `# table: licences, type: ip, size:102400, used:2`.
    fn parse(line: &str) -> Option<Table> {
        let (name, rest) = line.strip_prefix("# table: ")?.split_once(", type: ")?;
        Some(Table {
            name: name.to_owned(),
            key_type: rest.split(',').next()?.to_owned(),
        })
    }

    /// Converts the key of an HAProxy entry into the form that `tcpffee sticks` shows. Fails if
    /// HAProxy's key type does not fit the service's kind of key.
    fn key(&self, text: &str, form: KeyForm) -> Result<String, String> {
        match (form, self.key_type.as_str()) {
            (KeyForm::Everybody, _) => Ok("*".to_owned()),
            (KeyForm::Address, _) if text.parse::<IpAddr>().is_ok() => Ok(text.to_owned()),
            (KeyForm::Message { max_bytes }, "string" | "binary") => {
                Ok(KeyRef::without_address(Some(&self.message(text, max_bytes))).to_string())
            }
            (_, key_type) => Err(format!(
                "its table {} has keys of the type {key_type}, which do not fit tcpffee's `key` for these servers",
                self.name
            )),
        }
    }

    /// Returns the part of a first message that a key of the type `string` or `binary` stands for.
    fn message(&self, text: &str, max_bytes: usize) -> Vec<u8> {
        let mut bytes = if self.key_type == "binary" {
            text.as_bytes().chunks(2).filter_map(hex_byte).collect()
        } else {
            unescaped(text)
        };
        bytes.truncate(max_bytes);
        // HAProxy pads binary keys with zeros. Only in a slice can such zeros belong to the key.
        while max_bytes == MAX_SLICE_END && bytes.last() == Some(&0) {
            bytes.pop();
        }
        bytes
    }

    /// Returns a warning if keys fill the table's `len`, while tcpffee's keys can be longer.
    fn cut_keys_warning(
        &self,
        socket: &str,
        entries: &[Entry<'_>],
        max_bytes: usize,
    ) -> Option<String> {
        let length = |key: &str| self.message(key, max_bytes).len();
        let keys = entries.iter().map(|it| it.key);
        let bytes = keys
            .clone()
            .map(length)
            .max()
            .filter(|&it| it < max_bytes)?;
        let longest = Vec::from_iter(keys.filter(|it| length(it) == bytes));
        let is_full = match self.key_type.as_str() {
            "binary" => longest[0].len() == 2 * bytes,
            "string" => self
                .cuts_after(socket, &longest)
                .unwrap_or(bytes == DEFAULT_STRING_BYTES),
            _ => false,
        };
        is_full.then(|| {
            format!(
                "warning: HAProxy has probably cut {} after {bytes} bytes, and a cut key matches no client; \
                 raise `len` in its stick-table and import later, or switch at a quiet time",
                counted(longest.len() as u64, "key")
            )
        })
    }

    /// Returns whether the table's `longest` keys fill its `len`, or `None` if HAProxy cannot be
    /// asked. HAProxy does not show `len`, but it also cuts a key that it looks up. So a full key is
    /// still found with one more character.
    fn cuts_after(&self, socket: &str, longest: &[&str]) -> Option<bool> {
        let key = longest.iter().find(|it| is_safe_argument(it))?;
        let answer = request(socket, &format!("show table {} key {key}x", self.name)).ok()?;
        Some(entries(&answer).ok()?.iter().any(|it| it.key == *key))
    }
}

/// Returns whether a key, with HAProxy's escapes, may be put into a command. Clients choose their
/// keys, so a key must not be able to begin another command.
fn is_safe_argument(key: &str) -> bool {
    let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b" -_.,:/\\@=+|(){}[]".contains(byte);
    unescaped(key).iter().all(is_safe)
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    Some(hex_digit(*digits.first()?)? << 4 | hex_digit(*digits.get(1)?)?)
}

fn unescaped(text: &str) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, after) = match rest {
            [] => return bytes,
            [b'\\', b'x', high, low, after @ ..] => (hex_byte(&[*high, *low]).unwrap_or(0), after),
            [b'\\', b't', after @ ..] => (b'\t', after),
            [b'\\', b'n', after @ ..] => (b'\n', after),
            [b'\\', b'r', after @ ..] => (b'\r', after),
            [b'\\', b'e', after @ ..] => (0x1b, after),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

fn entries(dump: &str) -> Result<Vec<Entry<'_>>, String> {
    let lines = dump
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with("# table: "));
    lines
        .map(|line| Entry::parse(line).ok_or_else(|| unexpected(line)))
        .collect()
}

impl Entry<'_> {
    fn parse(line: &str) -> Option<Entry<'_>> {
        // A client's key cannot contain ` use=`, because HAProxy escapes each `=` in a key.
        let (key, fields) = line.split_once(": key=")?.1.split_once(" use=")?;
        let field = |name| fields.split(' ').find_map(|it| it.strip_prefix(name));
        // Before HAProxy 2.4, the field `server_key` was called `server_name`.
        let server_key = field("server_key=").or_else(|| field("server_name="));
        let server = match (server_key.filter(|it| *it != "-"), field("server_id=")?) {
            (Some(key), _) => ServerRef::Key(key),
            (None, "0") => ServerRef::None,
            (None, id) => ServerRef::Id(id),
        };
        Some(Entry {
            key,
            left_ms: field("exp=")?.parse().ok()?,
            server,
        })
    }
}

/// Parses the output of `show servers state`. Its first line is the format version, and its second
/// line names the columns.
fn servers(state: &str) -> Result<Vec<Server<'_>>, String> {
    let rest = state
        .strip_prefix("1\n# ")
        .ok_or_else(|| unexpected(state))?;
    let mut lines = rest.lines().filter(|it| !it.is_empty());
    let columns = lines.next().unwrap_or_default();
    lines
        .map(|line| Server::parse(columns, line).ok_or_else(|| unexpected(line)))
        .collect()
}

impl<'t> Server<'t> {
    fn parse(columns: &str, line: &'t str) -> Option<Server<'t>> {
        let field = |name| {
            line.split(' ')
                .nth(columns.split(' ').position(|it| it == name)?)
        };
        let target = ForeignServer {
            backend: field("be_name")?.to_owned(),
            name: field("srv_name")?.to_owned(),
            ip: field("srv_addr")?
                .parse()
                .ok()
                .map(|ip: IpAddr| ip.to_canonical()),
            host: field("srv_fqdn").filter(|it| *it != "-").map(str::to_owned),
            port: field("srv_port")
                .and_then(|it| it.parse().ok())
                .filter(|&it| it > 0),
        };
        Some(Server {
            id: field("srv_id")?,
            target,
        })
    }

    fn has_key(&self, key: &str) -> bool {
        let ForeignServer { name, ip, port, .. } = &self.target;
        // Remove the `+` before parsing: HAProxy writes `+0` as the port of a server that uses the
        // port to which the client connected.
        let address = || key.replace('+', "").parse().ok();
        name == key
            || ip.is_some_and(|ip| address() == Some(SocketAddr::new(ip, port.unwrap_or(0))))
    }
}

impl ServerRef<'_> {
    /// Returns the HAProxy servers that this reference may mean. There can be several if the table
    /// belongs to no backend with servers, such as a table in a `peers` section. HAProxy does not
    /// report which backends use such a table, so the servers of all backends are candidates.
    fn targets(self, servers: &[Server<'_>], table: &str) -> Vec<ForeignServer> {
        let mut found = Vec::from_iter(servers.iter().filter(|it| match self {
            ServerRef::Key(key) => it.has_key(key),
            ServerRef::Id(id) => it.id == id,
            ServerRef::None => false,
        }));
        // Keep only the matches in the backend that owns the table, if there are any. Otherwise
        // keep the matches in other backends, which may share the table. Ids are an exception: each
        // backend numbers its own servers, so other backends are ignored if the owner has any
        // server.
        let is_own = |it: &Server<'_>| it.target.backend == table;
        if found.iter().any(|it| is_own(it))
            || (matches!(self, ServerRef::Id(_)) && servers.iter().any(is_own))
        {
            found.retain(|it| is_own(it));
        }
        found.into_iter().map(|it| it.target.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_text_cannot_pose_as_fields() {
        let line =
            r"0x1: key=a\ use\=1\ server_id\=9\\\t\xFF use=0 exp=5 server_id=1 server_name=alder";
        let entry = Entry::parse(line).unwrap();
        assert_eq!(unescaped(entry.key), b"a use=1 server_id=9\\\t\xff");
        assert_eq!((entry.left_ms, entry.server), (5, ServerRef::Key("alder")));
    }

    #[test]
    fn a_clients_text_cannot_begin_a_command() {
        assert!(is_safe_argument(r"EXAMPLE\\a\ b"));
        assert!(
            !["a;help", r"a\nhelp", "<<"]
                .into_iter()
                .any(is_safe_argument)
        );
    }

    #[test]
    fn binary_keys_lose_their_padding() {
        let table = Table::parse("# table: b, type: binary, size:1024, used:1").unwrap();
        assert_eq!(
            table
                .key("61FF0000", KeyForm::Message { max_bytes: 3 })
                .unwrap(),
            r"*/a\xff\x00"
        );
        assert!(table.key("61FF0000", KeyForm::Address).is_err());
    }
}
