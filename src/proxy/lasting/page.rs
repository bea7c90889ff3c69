//! The format of the session list's pages, in memory, on disk and between nodes.
//!
//! A page is a series of records: slot, flags, two or four socket addresses, and the key's length and bytes.
//! A socket address is the position of its IP address among those of the page, and the port. An IP address
//! follows its position only at its first use, so a session takes about 20 bytes.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::util::bytes::{Malformed, Reader, put_bytes, put_varint};

const IS_UDP: u8 = 1;
const HAS_SERVER: u8 = 2;
const IS_TRANSPARENT: u8 = 4;
const IS_ANSWERED: u8 = 8;
/// The size limit of a page that is read from a file or a peer.
const MAX_BYTES: usize = 1 << 20;

/// The two ends of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

/// What another process needs to reset a lost TCP connection, or to continue a lost UDP session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub is_udp: bool,
    pub client: Ends,
    /// `None` for a Unix socket, and while the session waits for a server.
    pub server: Option<Ends>,
    /// Whether the connection to the server comes from the client's address.
    pub is_transparent: bool,
    pub is_answered: bool,
    /// The encoded stick key of a UDP session, if the key comes from its datagrams.
    pub key: Vec<u8>,
}

impl Record {
    /// Returns the addresses that a host needs to speak for this session: to the client, and to the server.
    /// A transparent connection belongs to the host that the client has connected to.
    pub fn own_addresses(&self) -> [IpAddr; 2] {
        let server = self.server.filter(|_| !self.is_transparent);
        [self.client, server.unwrap_or(self.client)].map(|it| it.local.ip().to_canonical())
    }
}

/// The encoded records of some sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page(Arc<[u8]>);

impl Page {
    /// Encodes up to 64 records, each with its slot within the page.
    pub fn of(records: &[(u8, Record)]) -> Page {
        let (mut out, mut ips) = (Vec::new(), Vec::new());
        for (slot, it) in records {
            let flags = [
                (IS_UDP, it.is_udp),
                (HAS_SERVER, it.server.is_some()),
                (IS_TRANSPARENT, it.is_transparent),
                (IS_ANSWERED, it.is_answered),
            ];
            out.extend([*slot, flags.iter().filter(|it| it.1).map(|it| it.0).sum()]);
            for ends in std::iter::once(it.client).chain(it.server) {
                put_address(&mut out, &mut ips, ends.local);
                put_address(&mut out, &mut ips, ends.peer);
            }
            put_bytes(&mut out, &it.key);
        }
        Page(out.into())
    }

    /// Returns the records with their slots, up to the first malformed one.
    pub fn records(&self) -> impl Iterator<Item = (u8, Record)> {
        let (mut reader, mut ips) = (Reader::new(&self.0), Vec::new());
        std::iter::from_fn(move || get_record(&mut reader, &mut ips).ok())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Writes the page with its `number`, its length and a checksum.
    pub fn write(&self, number: u64, to: &mut impl Write) -> io::Result<()> {
        let mut out = Vec::new();
        put_varint(&mut out, number);
        put_bytes(&mut out, &self.0);
        out.extend(checksum(number, &self.0).to_le_bytes());
        to.write_all(&out)
    }

    /// Reads the pages that [`Page::write`] has written, up to the first incomplete or damaged one.
    pub fn read_all(bytes: &[u8]) -> impl Iterator<Item = (u64, Page)> {
        let mut reader = Reader::new(bytes);
        std::iter::from_fn(move || {
            let (number, page) = (reader.varint().ok()?, get_bytes(&mut reader).ok()?);
            (reader.u32().ok()? == checksum(number, page)).then(|| (number, Page(page.into())))
        })
    }
}

fn checksum(number: u64, page: &[u8]) -> u32 {
    crc32fast::hash(&number.to_le_bytes()) ^ crc32fast::hash(page)
}

fn put_address(out: &mut Vec<u8>, ips: &mut Vec<IpAddr>, address: SocketAddr) {
    let known = ips.iter().position(|&it| it == address.ip());
    out.push(known.unwrap_or(ips.len()) as u8);
    if known.is_none() {
        ips.push(address.ip());
        out.push(address.is_ipv6().into());
        match address.ip() {
            IpAddr::V4(ip) => out.extend(ip.octets()),
            IpAddr::V6(ip) => out.extend(ip.octets()),
        }
    }
    out.extend(address.port().to_le_bytes());
}

fn get_address(reader: &mut Reader<'_>, ips: &mut Vec<IpAddr>) -> Result<SocketAddr, Malformed> {
    let at = usize::from(reader.u8()?);
    if at == ips.len() {
        ips.push(if reader.flag()? {
            reader.array::<16>()?.into()
        } else {
            reader.array::<4>()?.into()
        });
    }
    Ok((*ips.get(at).ok_or(Malformed::OutOfRange)?, reader.u16()?).into())
}

fn get_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let length = reader.varint_count(MAX_BYTES)?;
    reader.take(length)
}

fn get_record(reader: &mut Reader<'_>, ips: &mut Vec<IpAddr>) -> Result<(u8, Record), Malformed> {
    let [slot, flags] = reader.array()?;
    let has = |flag| flags & flag != 0;
    let mut ends = || {
        Ok(Ends {
            local: get_address(reader, ips)?,
            peer: get_address(reader, ips)?,
        })
    };
    let record = Record {
        is_udp: has(IS_UDP),
        client: ends()?,
        server: has(HAS_SERVER).then(ends).transpose()?,
        is_transparent: has(IS_TRANSPARENT),
        is_answered: has(IS_ANSWERED),
        key: get_bytes(reader)?.to_vec(),
    };
    Ok((slot, record))
}

#[cfg(test)]
impl Record {
    /// Returns a TCP connection of client `number` to 10.0.0.200, which node 10.0.0.1 relays.
    pub fn example(number: u8) -> Record {
        let at = |last, port| SocketAddr::from(([10, 0, 0, last], port));
        Record {
            is_udp: false,
            client: Ends {
                local: at(200, 80),
                peer: ([10, 9, 0, number], 40_000).into(),
            },
            server: Some(Ends {
                local: at(1, 50_000 + u16::from(number)),
                peer: at(100, 80),
            }),
            is_transparent: false,
            is_answered: true,
            key: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_keeps_its_records_in_few_bytes() {
        let mut records = Vec::from_iter((0..32).map(|it| (it, Record::example(it))));
        assert!(Page::of(&records).len() <= 32 * 21);
        records[3].1.server = None;
        records[4].1.client.peer = "[fd00::1]:9".parse().unwrap();
        records[5].1 = Record {
            is_udp: true,
            is_transparent: true,
            is_answered: false,
            key: b"key".into(),
            ..Record::example(5)
        };
        assert_eq!(Vec::from_iter(Page::of(&records).records()), records);
    }

    #[test]
    fn reading_stops_at_a_torn_or_changed_page() {
        let (page, mut first) = (Page::of(&[(0, Record::example(1))]), Vec::new());
        page.write(7, &mut first).unwrap();
        for at in 0..first.len() {
            let mut changed = first.clone();
            changed[at] ^= 1;
            for second in [&first[..at], &changed, &[0; 64]] {
                let bytes = [&first, second].concat();
                assert_eq!(Vec::from_iter(Page::read_all(&bytes)), [(7, page.clone())]);
            }
        }
    }
}
