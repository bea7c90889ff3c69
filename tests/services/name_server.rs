//! The name server of the calling thread's host. It has the zone `test`, and does not answer for
//! unknown names in that zone. No name exists outside the zone, except the aliases' target once the
//! label `cloud` is set.

use std::collections::HashMap;
use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::eventually;
use crate::support::rng::Rng;

const HEADER: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_CNAME: u8 = 5;
/// The target of every alias, `cloud.invalid`, as a DNS message writes it.
const ALIAS_TARGET: &[u8] = b"\x05cloud\x07invalid\0";
/// The flags of an answer with the code NXDOMAIN.
const NO_SUCH_NAME: [u8; 2] = [0x85, 0x83];

/// How a name is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    Whole,
    /// A CNAME record, and all addresses as those of its target, which is outside the zone.
    Alias,
    /// One address at random.
    OneOfThem,
    /// SERVFAIL for the A question.
    OnlyAaaa,
    Failing,
    /// The code REFUSED, after which the C library tries no further search domain.
    Refusing,
    Silent,
}

struct Name {
    addresses: Vec<IpAddr>,
    manner: Manner,
    /// Questions for AAAA records so far.
    lookups: usize,
}

pub struct NameServer {
    names: Arc<Mutex<HashMap<String, Name>>>,
    _settings: tempfile::NamedTempFile,
}

impl NameServer {
    pub fn start() -> NameServer {
        NameServer::with_search_domain(".")
    }

    pub fn with_search_domain(domain: &str) -> NameServer {
        let settings = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &settings,
            format!("nameserver 127.0.0.53\nsearch {domain}\noptions timeout:2 attempts:1\n"),
        )
        .unwrap();
        let mount = Command::new("mount")
            .arg("--bind")
            .arg(settings.path())
            .arg("/etc/resolv.conf")
            .status();
        assert!(mount.unwrap().success());
        let socket = UdpSocket::bind("127.0.0.53:53").unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        let names = Arc::<Mutex<_>>::default();
        let weak = Arc::downgrade(&names);
        std::thread::spawn(move || {
            let (mut query, mut rng) = ([0; 512], Rng::new(1));
            while let Some(names) = weak.upgrade() {
                if let Ok((length, from)) = socket.recv_from(&mut query)
                    && let Some(answer) =
                        answer(&query[..length], &mut names.lock().unwrap(), &mut rng)
                {
                    socket.send_to(&answer, from).unwrap();
                }
            }
        });
        NameServer {
            names,
            _settings: settings,
        }
    }

    /// Sets all names in the zone that begin with `label`. A name that is set with two labels, such as
    /// `app.office`, takes precedence.
    pub fn set(&self, label: &str, addresses: &[impl Into<IpAddr> + Copy], manner: Manner) {
        let addresses = addresses.iter().map(|&it| it.into()).collect();
        self.names.lock().unwrap().insert(
            label.to_owned(),
            Name {
                addresses,
                manner,
                lookups: 0,
            },
        );
    }

    /// Waits until a look-up since [`NameServer::set`] is over, which a later one shows.
    pub fn wait_until_looked_up(&self, labels: &[&str]) {
        let counts = || {
            Vec::from_iter(
                labels
                    .iter()
                    .map(|&it| self.names.lock().unwrap()[it].lookups),
            )
        };
        eventually("the names are looked up", || !counts().contains(&0));
        std::thread::sleep(Duration::from_secs(1));
        let before = counts();
        eventually("they are looked up again", || {
            counts()
                .iter()
                .zip(&before)
                .all(|(now, before)| now > before)
        });
    }
}

fn answer(query: &[u8], names: &mut HashMap<String, Name>, rng: &mut Rng) -> Option<Vec<u8>> {
    let asked = &query[HEADER..query.len() - 4];
    let is_alias_target = asked == ALIAS_TARGET && names.contains_key("cloud");
    if !asked.ends_with(b"\x04test\0") && !is_alias_target {
        return Some([&query[..2], &NO_SUCH_NAME, &query[4..]].concat());
    }
    let label_at = |at: usize| str::from_utf8(&query[at + 1..][..query[at].into()]).ok();
    let first = label_at(HEADER)?;
    let first_two = format!("{first}.{}", label_at(HEADER + 1 + first.len())?);
    let labels = if names.contains_key(&first_two) {
        &first_two
    } else {
        first
    };
    let name = names.get_mut(labels)?;
    let kind = query[query.len() - 3];
    name.lookups += usize::from(kind != TYPE_A);
    let mut listed = Vec::from_iter(
        name.addresses
            .iter()
            .filter(|it| it.is_ipv4() == (kind == TYPE_A)),
    );
    let mut answer = query.to_vec();
    answer[2..4].copy_from_slice(&[0x85, 0x80]);
    match (name.manner, kind) {
        (Manner::Silent, _) => return None,
        (Manner::Failing, _) | (Manner::OnlyAaaa, TYPE_A) => {
            answer[3] |= 2;
            listed.clear();
        }
        (Manner::Refusing, _) => {
            answer[3] |= 5;
            listed.clear();
        }
        (Manner::OneOfThem, TYPE_A) => {
            listed = vec![listed[rng.between(0, 9_999) as usize % listed.len()]]
        }
        _ => {}
    }
    answer[7] = listed.len() as u8;
    let mut owner = HEADER as u8;
    if name.manner == Manner::Alias {
        answer[7] += 1;
        answer.extend(record_header(owner, TYPE_CNAME, ALIAS_TARGET));
        owner = answer.len() as u8;
        answer.extend(ALIAS_TARGET);
    }
    for address in listed {
        let octets = match address {
            IpAddr::V4(it) => it.octets().to_vec(),
            IpAddr::V6(it) => it.octets().to_vec(),
        };
        answer.extend(record_header(owner, kind, &octets));
        answer.extend(octets);
    }
    Some(answer)
}

/// Returns the bytes before a record's `data`. `owner` is the offset of the record's name.
fn record_header(owner: u8, kind: u8, data: &[u8]) -> [u8; 12] {
    [0xc0, owner, 0, kind, 0, 1, 0, 0, 0, 0, 0, data.len() as u8]
}
